//! Verifies the tables and procedures, and installs those that are missing.
//!
//! DDL is not transactional, so each object is created on its own. Concurrent clients, or the
//! successor of an interrupted one, complete each other's work.

use mysql_async::Error;

use super::connection::Connection;
use super::error::{PROCEDURE_EXISTS, TABLE_EXISTS, classify};
use crate::protocol::{BackendError, Result};

const SCHEMA_V1: &str = concat!(
    include_str!("../../../sql/mysql/tables.v1.sql"),
    include_str!("../../../sql/mysql/procedures/acquire.v1.sql"),
    include_str!("../../../sql/mysql/procedures/dispatch.v1.sql"),
    include_str!("../../../sql/mysql/procedures/events.v1.sql"),
    include_str!("../../../sql/mysql/procedures/expiry.v1.sql"),
    include_str!("../../../sql/mysql/procedures/fenced.v1.sql"),
    include_str!("../../../sql/mysql/procedures/hold.v1.sql"),
    include_str!("../../../sql/mysql/procedures/queue.v1.sql"),
);

/// Lists the objects with lockwright's prefix, and whether lockwright created them.
const EXISTING_OBJECTS: &str = "
    SELECT CAST(table_name AS BINARY), (table_comment = 'lockwright v1' AND engine = 'InnoDB') IS TRUE
    FROM information_schema.tables
    WHERE table_schema = DATABASE() AND table_name LIKE 'lockwright%'
    UNION ALL
    SELECT CAST(LOWER(routine_name) AS BINARY), routine_comment = 'lockwright v1'
    FROM information_schema.routines
    WHERE routine_schema = DATABASE() AND routine_name LIKE 'lockwright%'
        AND routine_type = 'PROCEDURE'";

/// A table or a procedure.
struct Object {
    name: &'static str,
    definition: &'static str,
}

fn objects() -> impl Iterator<Item = Object> {
    SCHEMA_V1.split("//").filter_map(|chunk| {
        let definition = &chunk[chunk.find("\nCREATE ")?..];
        let name = definition.split([' ', '(']).find(|word| word.starts_with("lockwright_"))?;
        Some(Object { name, definition })
    })
}

pub async fn prepare(connection: &mut Connection) -> Result<()> {
    let missing = missing_objects(connection).await?;
    if missing.is_empty() {
        return Ok(());
    }
    for object in missing {
        match connection.execute(object.definition).await {
            Ok(_) => {}
            Err(Error::Server(error)) if [TABLE_EXISTS, PROCEDURE_EXISTS].contains(&error.code) => {
            }
            Err(Error::Server(error)) => {
                return Err(match classify(Error::Server(error.clone())) {
                    BackendError::Permanent(_) => installation_error(&object, &error.message),
                    transient => transient,
                });
            }
            Err(error) => return Err(classify(error)),
        }
    }
    match missing_objects(connection).await?.first() {
        Some(object) => Err(installation_error(
            object,
            "it exists, but the user has no access",
        )),
        None => Ok(()),
    }
}

/// Fails if another application's object has a name that lockwright needs.
async fn missing_objects(connection: &mut Connection) -> Result<Vec<Object>> {
    let existing: Vec<(String, bool)> = connection.read(EXISTING_OBJECTS).await?;
    let mut missing = Vec::new();
    for object in objects() {
        match existing.iter().find(|(name, _)| name == object.name) {
            None => missing.push(object),
            Some((_, true)) => {}
            Some((name, false)) => {
                return Err(BackendError::permanent(format!(
                    "`{name}` was not created by lockwright, or its comment or storage engine has \
                     changed (rename it or use a different database)"
                )));
            }
        }
    }
    Ok(missing)
}

fn installation_error(object: &Object, reason: &str) -> BackendError {
    BackendError::permanent(format!(
        "cannot use or install `{}`: {reason} (grant SELECT, INSERT, UPDATE, DELETE and EXECUTE on \
         the database; if it is not installed, also grant CREATE and CREATE ROUTINE, or have an \
         administrator run sql/mysql/tables.v1.sql and sql/mysql/procedures/*.v1.sql)",
        object.name
    ))
}

/// The procedures need `SKIP LOCKED`.
pub fn require_supported_server(version: &str) -> Result<()> {
    let oldest = if version.contains("MariaDB") {
        [10, 6]
    } else {
        [8, 0]
    };
    let numbers = version.split('.').take(2).map(|number| number.parse().unwrap_or(0));
    if numbers.ge(oldest) {
        return Ok(());
    }
    Err(BackendError::permanent(format!(
        "unsupported server version {version}: expected MySQL 8.0, MariaDB 10.6 or later"
    )))
}

#[cfg(test)]
mod tests {
    use super::require_supported_server;

    #[test]
    fn old_servers_are_refused() {
        for version in ["8.0.36-28", "9.6.0", "10.6.4-MariaDB", "11.0.2-MariaDB-log"] {
            assert!(require_supported_server(version).is_ok(), "{version}");
        }
        for version in ["5.7.44-log", "10.5.9-MariaDB", ""] {
            assert!(require_supported_server(version).is_err(), "{version}");
        }
    }
}
