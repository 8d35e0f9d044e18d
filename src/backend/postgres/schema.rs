//! Installs and upgrades the schema.

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::error::classify;
use super::executor::Executor;
use crate::protocol::{BackendError, Result};

const INSTALL_V1: &str = include_str!("../../../sql/lock.v1.sql");

const UPGRADE_TO_V2: &str = concat!(
    include_str!("../../../sql/lock/acquire.v2.sql"),
    include_str!("../../../sql/lock/batch.v2.sql"),
    include_str!("../../../sql/lock/dispatch.v2.sql"),
    include_str!("../../../sql/lock/durability.v2.sql"),
    include_str!("../../../sql/lock/expiry.v2.sql"),
    include_str!("../../../sql/lock/grant.v2.sql"),
    include_str!("../../../sql/lock/inspect.v2.sql"),
    include_str!("../../../sql/lock/release.v2.sql"),
    include_str!("../../../sql/lock/renew.v2.sql"),
    include_str!("../../../sql/lock/resize.v2.sql"),
    include_str!("../../../sql/lock/sweep.v2.sql"),
    include_str!("../../../sql/lock/token.v2.sql"),
    include_str!("../../../sql/lock/transfer.v2.sql"),
    include_str!("../../../sql/upgrade.v2.sql"),
);

/// Returns 0 if the schema is not installed. Reading the catalog needs no privileges.
pub const INSTALLED_VERSION: &str = "
    SELECT coalesce(max(substring(proname FROM '^lock_v([0-9]{1,4})$')::int), 0)
    FROM pg_proc JOIN pg_namespace ON pg_namespace.oid = pronamespace
    WHERE nspname = 'lockwright' AND proname LIKE 'lock%'";

/// Executes any number of lock operations.
pub const LOCK_BATCH_V2: &str = "CALL lockwright.batch_v2($1, NULL)";

/// Brings the schema up to date.
pub async fn prepare(executor: &Executor, installed: i32) -> Result<()> {
    match installed {
        2.. => Ok(()),
        _ => migrate(executor).await.map_err(|error| installation_error(error, installed)),
    }
}

/// Applies the missing versions in one transaction. The advisory lock serializes clients.
async fn migrate(executor: &Executor) -> Result<(), Error> {
    let sql = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
        DO $migrate$ DECLARE installed int; BEGIN
            PERFORM pg_advisory_xact_lock(hashtextextended('lockwright', 0));
            installed := ({INSTALLED_VERSION});
            IF installed < 1 THEN EXECUTE $sql${INSTALL_V1}$sql$; END IF;
            IF installed < 2 THEN EXECUTE $sql${UPGRADE_TO_V2}$sql$; END IF;
        END $migrate$"
    );
    executor.script(&sql).await
}

fn installation_error(error: Error, installed: i32) -> BackendError {
    let remedy = match error.code() {
        Some(
            &SqlState::DUPLICATE_TABLE
            | &SqlState::DUPLICATE_OBJECT
            | &SqlState::DUPLICATE_FUNCTION,
        ) => "another application uses that name: rename the object or use a different database",
        _ if installed == 1 => {
            "it has version 1: connect once as its owner, or have that role run sql/lock/*.v2.sql and \
             sql/upgrade.v2.sql in one transaction"
        }
        _ => {
            "grant CREATE on the database, or have an administrator run sql/lock.v1.sql, \
             sql/lock/*.v2.sql and sql/upgrade.v2.sql in one transaction"
        }
    };
    // `classify` may append a remedy that does not apply to an installation.
    let reason = error
        .as_db_error()
        .map_or_else(|| error.to_string(), |error| error.message().to_owned());
    match classify(error) {
        BackendError::Permanent(_) => BackendError::permanent(format!(
            "cannot install the schema \"lockwright\": {reason} ({remedy})"
        )),
        transient => transient,
    }
}
