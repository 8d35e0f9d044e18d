//! Classifies driver errors as transient or permanent.

use std::error::Error as _;
use std::io;

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use crate::protocol::BackendError;

/// The SQLSTATE classes that are worth a retry.
const TRANSIENT_CLASSES: &[&str] = &[
    "08", // connection exception
    "25", // invalid transaction state, such as a write on a standby
    "40", // transaction rollback
    "53", // insufficient resources
    "55", // object not in prerequisite state, such as a lock timeout
    "57", // operator intervention, such as a shutdown
];

/// The codes that poolers use for all their own errors, most of which are temporary.
const POOLER_STATES: &[SqlState] = &[
    SqlState::PROTOCOL_VIOLATION, // PgBouncer
    SqlState::SYSTEM_ERROR,       // PgCat and Odyssey
    SqlState::INTERNAL_ERROR,     // Pgpool-II and Supavisor
];

/// Only the text identifies a pooler's refusal of a login. In lowercase.
const POOLER_REFUSALS: &[&str] = &[
    "authentication failed",
    "failed to authenticate",
    "invalid format for user",
    "login rejected",
    "no pool configured",
    "no pool_hba.conf entry",
    "no such database",
    "no such user",
    "no tenant identifier",
    "not in tenant allow_list",
    "ssl connection is required",
    "ssl required",
    "tenant/user",
    "unsupported startup parameter",
    "user not found",
];

/// The codes for an object that does not exist.
const MISSING_OBJECT_STATES: &[SqlState] = &[
    SqlState::INVALID_SCHEMA_NAME,
    SqlState::UNDEFINED_FUNCTION,
    SqlState::UNDEFINED_OBJECT,
    SqlState::UNDEFINED_TABLE,
];

pub fn classify(error: Error) -> BackendError {
    let Some(db_error) = error.as_db_error() else {
        return BackendError::transient(match error.source() {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        });
    };
    let code = db_error.code().code();
    if TRANSIENT_CLASSES.iter().any(|class| code.starts_with(class))
        || POOLER_STATES.contains(db_error.code())
    {
        BackendError::transient(db_error.message())
    } else if *db_error.code() == SqlState::INSUFFICIENT_PRIVILEGE {
        BackendError::permanent(format!(
            "{} (see the GRANT statements in docs/backends/postgres.md)",
            db_error.message()
        ))
    } else if MISSING_OBJECT_STATES.contains(db_error.code())
        && db_error.message().contains("lockwright")
    {
        // Installing it again now would grant the locks of running holders a second time.
        BackendError::permanent(format!(
            "{} (the schema \"lockwright\" or a part of it was dropped: restore it, or stop every client, \
             run DROP SCHEMA IF EXISTS lockwright CASCADE, and start them again)",
            db_error.message()
        ))
    } else {
        BackendError::permanent(db_error.message())
    }
}

/// A failure to negotiate TLS or to authenticate.
pub struct StartupError {
    pub error: BackendError,
    /// False for a wrong password, a server that is full or starting up, and a connection that is
    /// lost after the TLS handshake. A plaintext retry would expose the password and, if the cause
    /// had just passed, the whole session.
    pub may_be_caused_by_tls: bool,
}

impl From<Error> for StartupError {
    fn from(error: Error) -> Self {
        // The driver hides the kind of an error.
        let is_handshake_error = error.to_string().contains("TLS handshake");
        let is_wrong_password = error.code() == Some(&SqlState::INVALID_PASSWORD);
        let error = classify_startup(error);
        let is_refusal = matches!(error, BackendError::Permanent(_));
        Self {
            error,
            may_be_caused_by_tls: is_handshake_error || (is_refusal && !is_wrong_password),
        }
    }
}

impl From<BackendError> for StartupError {
    fn from(error: BackendError) -> Self {
        Self {
            error,
            may_be_caused_by_tls: false,
        }
    }
}

/// Like [`classify`], for TLS negotiation and authentication.
fn classify_startup(error: Error) -> BackendError {
    if let Some(db_error) = error.as_db_error() {
        let message = db_error.message();
        let lowercase = message.to_lowercase();
        if POOLER_STATES.contains(db_error.code())
            && POOLER_REFUSALS.iter().any(|text| lowercase.contains(text))
        {
            return BackendError::permanent(message);
        }
        if !cfg!(feature = "any-tls") && message.ends_with("no encryption") {
            return BackendError::permanent(format!(
                "{message} (for TLS, enable lockwright's `tls` feature)"
            ));
        }
        return classify(error);
    }
    let Some(cause) = error.source() else {
        return classify(error);
    };
    // The driver hides the kind of an error, but only a network failure has an I/O cause.
    match cause.downcast_ref::<io::Error>() {
        #[cfg(feature = "any-tls")]
        Some(cause)
            if cause.get_ref().is_some_and(|inner| inner.is::<tokio_rustls::rustls::Error>()) =>
        {
            BackendError::permanent(format!(
                "TLS: {cause} (check the URL options sslmode, sslrootcert, sslcert and sslkey)"
            ))
        }
        Some(_) => classify(error),
        None if cause.to_string() == "password missing" => BackendError::permanent(
            "the server requires a password (put user:password@ before the host in the URL)",
        ),
        None => BackendError::permanent(format!(
            "{error}: {cause} (check the URL options sslmode and channel_binding against the server's settings)"
        )),
    }
}

/// Returns the error to report when every host or address has failed. A refusal says the most.
pub fn most_specific(errors: impl IntoIterator<Item = BackendError>) -> BackendError {
    errors
        .into_iter()
        .min_by_key(|error| matches!(error, BackendError::Transient(_)))
        .unwrap_or_else(|| BackendError::transient("the host has no address"))
}
