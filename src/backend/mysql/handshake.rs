//! Opens a session on a writable server, and prepares it for lock requests.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use mysql_async::{Conn, Error, IoError, OptsBuilder, Row};
use tokio::time::{Instant, timeout};

use super::config::Config;
use super::connection::{Connection, MAX_PACKET_BYTES};
use super::error::{self, classify};
use super::{previous_session, schema};
use crate::backend::credentials::TrailingWhitespace;
use crate::backend::net::Peer;
use crate::protocol::{BackendError, Result};
use crate::url::Address;

/// The server's code for a wrong user or password.
const ACCESS_DENIED: u16 = 1045;

/// The server closes a session that is idle for this long. A running client polls more often.
const IDLE_TIMEOUT_SECONDS: usize = 60;

/// Why a host cannot be used.
pub enum OpenError {
    ReadOnly,
    Failed(BackendError),
}

impl From<BackendError> for OpenError {
    fn from(error: BackendError) -> Self {
        Self::Failed(error)
    }
}

pub async fn open(
    config: &Config,
    host: &Address,
    address: &Peer,
) -> Result<Connection, OpenError> {
    let started = Instant::now();
    let conn = timeout(
        config.policy.connect_timeout(),
        authenticate(config, host, address),
    )
    .await
    .map_err(|_| BackendError::transient("connection timed out"))??;
    // An upper bound, until the first statement replaces it.
    config.policy.observe_round_trip(started.elapsed());
    let mut connection = Connection::new(conn, config.policy.clone());
    configure(&mut connection, config).await?;
    previous_session::replace(&mut connection, &config.client_id).await?;
    schema::prepare(&mut connection).await?;
    Ok(connection)
}

/// Overrides every server default that affects the procedures, and checks the server's role.
async fn configure(connection: &mut Connection, config: &Config) -> Result<(), OpenError> {
    // Ends a blocked statement even if its client never returns. MariaDB's statement timeout is
    // disabled, because it would also interrupt the wait for a replica.
    let wait = config.policy.max_response_timeout().as_secs() + 1;
    let sql = format!(
        "SET NAMES utf8mb4, sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION',
            autocommit = 1, completion_type = 0, sql_safe_updates = 0, sql_big_selects = 1,
            sql_select_limit = 18446744073709551615, wait_timeout = {IDLE_TIMEOUT_SECONDS},
            innodb_lock_wait_timeout = {wait}, lock_wait_timeout = {wait},
            net_write_timeout = {wait} /*M! , max_statement_time = 0 */;
        SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE"
    );
    connection.query::<Row>(&sql).await?;
    let sql = "SELECT CAST(@@read_only AS BINARY) IN ('0', 'OFF') AND NOT @@innodb_read_only,
        @@max_allowed_packet, @@version";
    let Some((true, max_packet, version)) =
        connection.read::<(bool, usize, String)>(sql).await?.pop()
    else {
        return Err(OpenError::ReadOnly);
    };
    connection.limit_packets(max_packet);
    Ok(schema::require_supported_server(&version)?)
}

async fn authenticate(config: &Config, host: &Address, address: &Peer) -> Result<Conn> {
    if let Some(error) = config.rejections.recent(address) {
        return Err(error);
    }
    let (user, password) = match &config.password {
        Some(source) => {
            let credentials = source.credentials(None).await?;
            (credentials.user, Some(credentials.password))
        }
        None => (None, None),
    };
    let whitespace = TrailingWhitespace::of(password.as_deref().unwrap_or_default());
    let options = match address {
        Peer::Tcp(address) => OptsBuilder::default()
            .resolved_ips(Some([address.ip()]))
            .tcp_port(address.port()),
        Peer::Unix(path) => OptsBuilder::default().socket(Some(path.to_string_lossy())),
    };
    let options = options
        .ip_or_hostname(host.host_name())
        // Otherwise the driver switches to a local Unix socket that the server names.
        .prefer_socket(false)
        .user(user.as_ref().or(Some(&config.user)))
        .pass(password)
        .db_name(Some(&config.database))
        .max_allowed_packet(Some(MAX_PACKET_BYTES))
        .wait_timeout(Some(IDLE_TIMEOUT_SECONDS));
    let connect = async {
        #[cfg(feature = "any-tls")]
        if let (Some(tls), Peer::Tcp(_)) = (&config.tls, address) {
            return tls.connect(options, address).await;
        }
        Conn::new(options).await
    };
    // The driver panics if the server selects a plugin that it was built without, such as ed25519.
    let error = match AssertUnwindSafe(connect).catch_unwind().await {
        Ok(Ok(conn)) => {
            config.rejections.forget(address);
            return Ok(conn);
        }
        // The server has completed the handshake.
        Ok(Err(Error::Server(error))) if error.code == ACCESS_DENIED => {
            return Err(whitespace.explain(classify(Error::Server(error))));
        }
        Ok(Err(error @ Error::Server(_))) => return Err(classify(error)),
        Ok(Err(Error::Io(IoError::Io(error)))) if matches!(address, Peer::Unix(_)) => {
            BackendError::transient(error.to_string()).with_cause(address.cause_of(&error))
        }
        Ok(Err(error)) => classify(error),
        Err(_) => error::unsupported_authentication("the account's plugin is not supported"),
    };
    if let BackendError::Permanent(_) = error {
        config.rejections.record(address, error.clone());
    }
    Err(error)
}
