//! Classifies driver errors: whether they are transient or permanent, and their cause.
//!
//! This is the only place that reads an error's text, which is all that fred keeps of its cause. A
//! server error starts with an upper-case code, and an I/O error has the `Debug` format of
//! `io::Error`.

use crate::protocol::{BackendError, Cause, MigrationTarget};

/// The minimal ACL rules for a client.
pub const REQUIRED_ACL: &str = "resetchannels ~NAMESPACE:* &NAMESPACE:wake:* +info +select \
    +cluster|slots +subscribe +script|load +evalsha +time +exists +persist +pexpire +pttl +hdel +hgetall \
    +hlen +hmget +hset +lindex +linsert +lpop +lpos +lrange +lrem +rpush +publish +pubsub|numsub +scan";

pub const UNSUPPORTED_VERSION: &str = "the server is older than Redis 6.0.6 or does not support RESP3 (upgrade it, or enable HELLO 3)";

/// How a cluster node refuses all keys, for example without a majority of the primaries.
pub const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";
/// How a cluster node refuses a key in a slot that has no primary.
pub const SLOT_NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";

/// Error codes for conditions that end by themselves, or with a reconnect.
const TRANSIENT_CODES: &[&str] = &[
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "NOREPLICAS",
    "NOSCRIPT",
    "READONLY",
    "TRYAGAIN",
    "UNBLOCKED",
    "UNKILLABLE",
];

/// Transient conditions that have the generic code `ERR`.
const TRANSIENT_MESSAGES: &[&str] = &[
    "ERR max number of clients reached",
    "ERR WAIT cannot be used",
    "Script killed by user with SCRIPT KILL",
    "while the cluster is down",
];

/// Parts of the errors for a command that an ACL denies.
const DENIED_MESSAGES: &[&str] = &["permission", "user executing"];

pub fn classify(text: &str) -> BackendError {
    describe(text).with_cause(cause_of(text))
}

/// Classifies an error that a script has caught and returned as part of its reply.
pub fn classify_caught(text: &str) -> BackendError {
    // Dragonfly keeps the protocol's prefix.
    let text = text.strip_prefix('-').unwrap_or(text);
    // Lua's own errors, and those of Redis 6.2, start with a location instead of a code.
    if is_upper_case(error_code(text)) {
        classify(text)
    } else {
        classify(&format!("ERR {text}"))
    }
}

fn cause_of(text: &str) -> Cause {
    // The path of a Unix socket does not exist while its server is down.
    const REFUSALS: &[&str] = &["kind: ConnectionRefused", "kind: NotFound"];
    if is_hello_unsupported(text) {
        // The server's own words would pass for any other unknown command.
        return Cause::Other;
    }
    match error_code(text) {
        "Os" if contains_any(text, REFUSALS) => Cause::ConnectionRefused,
        "NOAUTH" => Cause::PasswordRequired,
        "WRONGPASS" => Cause::WrongPassword,
        "NOPERM" => Cause::Denied,
        "NOSCRIPT" => Cause::ScriptMissing,
        "READONLY" => Cause::ReadOnly,
        "OOM" => Cause::OutOfMemory,
        "KIND" => Cause::KindMismatch,
        "MOVED" => Cause::SlotMoved,
        "ASK" => Cause::SlotMigrating(ask_target(text).map(Box::new)),
        "TRYAGAIN" => Cause::SlotMigrating(None),
        _ if text.starts_with("ERR unknown") => Cause::UnknownCommand,
        "ERR" if strip_script_location(text).starts_with("ERR Out of memory") => Cause::OutOfMemory,
        // Some versions put a script's location, or `ERR`, in front of these.
        _ if text.contains("WRONGTYPE ") => Cause::ForeignData,
        _ if text.contains("non local key") => Cause::SlotMoved,
        _ => Cause::Other,
    }
}

/// Parses `ASK <slot> <host>:<port>`, in which the host may be empty.
fn ask_target(text: &str) -> Option<MigrationTarget> {
    let (host, port) = text.split(' ').nth(2)?.rsplit_once(':')?;
    Some(MigrationTarget {
        host: (!host.is_empty()).then(|| host.to_owned()),
        port: port.parse().ok()?,
    })
}

/// Chooses the message, and whether a retry can help.
fn describe(text: &str) -> BackendError {
    if let Some(cause) = text.strip_prefix("Custom { kind: InvalidData, error: ") {
        let cause = cause.trim_end_matches([' ', '}']);
        return BackendError::permanent(format!(
            "TLS: {cause} (check the URL options ca, tls_name, cert and key)"
        ));
    }
    if is_hello_unsupported(text) {
        // Do not quote the server: it echoes the arguments of HELLO, including the password.
        return BackendError::permanent(UNSUPPORTED_VERSION);
    }
    if error_code(text) == "NOAUTH" {
        return BackendError::permanent(
            "NOAUTH authentication is required (put user:password@ before the host in the URL)",
        );
    }
    if text.contains("Parse error") {
        return BackendError::transient("the reply is not in the Redis protocol");
    }
    if text.starts_with("Kind(") {
        return BackendError::transient("connection lost");
    }
    if is_permanent_server_error(text) {
        return BackendError::permanent(with_remedy(text));
    }
    // `Os { code: 111, kind: ConnectionRefused, message: "Connection refused" }`
    let os_message = text.split('"').nth(1).filter(|_| text.ends_with('}'));
    BackendError::transient(os_message.unwrap_or(text))
}

/// Adds the keys of a call to its `WRONGTYPE` error, which does not name any.
pub fn explain_foreign_data<'a>(
    error: BackendError,
    keys: impl Iterator<Item = &'a str>,
) -> BackendError {
    if *error.cause() != Cause::ForeignData {
        return error;
    }
    error.map_message(|_| {
        format!(
            "WRONGTYPE found another application's data in {} \
         (use a different name or namespace, or move that data)",
            keys.collect::<Vec<_>>().join(" or ")
        )
    })
}

/// Names the option that has caused a refused `WAIT`.
pub fn explain_refused_wait(error: BackendError) -> BackendError {
    let remedy = match error.cause() {
        Cause::UnknownCommand => "which the server does not have (remove the option)",
        Cause::Denied => "which the user may not run (add +wait to its ACL rules)",
        _ => return error,
    };
    error.map_message(|_| format!("the option `replicas` needs the command WAIT, {remedy}"))
}

/// Returns the code of a server error, such as `NOSCRIPT`.
pub fn error_code(text: &str) -> &str {
    strip_script_location(text).split(' ').next().unwrap_or_default()
}

/// Returns whether a classified error says that the other side has closed the connection.
pub fn is_closed_connection(error: &BackendError) -> bool {
    const SIGNS: &[&str] = &[
        "broken pipe",
        "reset by peer",
        "connection lost",
        "closed",
        "end of file",
        "handshake eof",
    ];
    matches!(error, BackendError::Transient(_))
        && contains_any(&error.to_string().to_lowercase(), SIGNS)
}

/// Returns whether the client has rejected the server's certificate.
#[cfg(feature = "any-tls")]
pub fn is_certificate_error(text: &str) -> bool {
    text.starts_with("Custom { kind: InvalidData, error: InvalidCertificate")
}

fn is_hello_unsupported(text: &str) -> bool {
    let text = text.replace(['`', '"'], "'").to_lowercase();
    contains_any(
        &text,
        &[
            "t support hello",
            "unknown command 'hello'",
            "unsupported command 'hello'",
        ],
    ) || text.starts_with("noproto")
}

fn is_permanent_server_error(text: &str) -> bool {
    let code = error_code(text);
    let is_from_server = code.len() > 2 && is_upper_case(code);
    is_from_server && !TRANSIENT_CODES.contains(&code) && !contains_any(text, TRANSIENT_MESSAGES)
}

fn is_upper_case(code: &str) -> bool {
    code.bytes().all(|byte| byte.is_ascii_uppercase())
}

fn with_remedy(text: &str) -> String {
    let message = strip_script_location(text);
    // Redis does not name the command here, and the words around these differ between versions.
    if text.contains("command called from") {
        return format!(
            "{message} (lockwright's scripts need a command that rename-command has disabled, \
             most often PEXPIRE)"
        );
    }
    if text.starts_with("ERR unknown command") {
        return format!(
            "{message} (the server lacks this command, or rename-command has disabled it)"
        );
    }
    if contains_any(text, DENIED_MESSAGES) {
        return format!("{message} (lockwright needs the ACL rules {REQUIRED_ACL})");
    }
    match cause_of(text) {
        Cause::WrongPassword => format!("{message} (check the credentials in the URL)"),
        Cause::OutOfMemory => format!("{message} (raise maxmemory or delete data)"),
        _ => message.to_owned(),
    }
}

/// Redis 7 appends the location of a script error. Earlier versions put it first, as in
/// `... user_script: 2: -OOM ...`, and so does Dragonfly, without the space.
fn strip_script_location(text: &str) -> &str {
    let message = text
        .split_once("user_script:")
        .and_then(|(_, rest)| rest.split_once(": -"))
        .map_or(text, |(_, message)| message);
    message.split(". script: ").next().unwrap_or_default()
}

fn contains_any(text: &str, fragments: &[&str]) -> bool {
    fragments.iter().any(|fragment| text.contains(fragment))
}

/// The samples come from Redis 6.2, 7.0 and 7.2, and from Valkey.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_conditions_are_transient() {
        for text in [
            "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
            "LOADING Redis is loading the dataset in memory",
            "UNKILLABLE Sorry the script already executed write commands against the dataset.",
            "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk.",
            "NOREPLICAS Not enough good replicas to write. script: a3, on @user_script:2.",
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is",
            "ERR max number of clients reached",
            "ERR Script killed by user with SCRIPT KILL... script: 69, on @user_script:1.",
            "ERR Error running script (call to f_69): @user_script:1: Script killed by user with SCRIPT KILL...",
            "ERR Error running script (call to f_a3): @user_script:2: @user_script: 2: -READONLY You can't write \
             against a read only replica.",
            "TRYAGAIN Multiple keys request during rehashing of slot",
            "CLUSTERDOWN The cluster is down",
            "ERR Script attempted to execute a write command while the cluster is down and readonly",
            "NOSCRIPT No matching script. Please use EVAL.",
            "Os { code: 111, kind: ConnectionRefused, message: \"Connection refused\" }",
        ] {
            assert!(
                matches!(classify(text), BackendError::Transient(_)),
                "{text}"
            );
        }
    }

    #[test]
    fn cause_survives_an_address_and_a_remedy() {
        let ask = |host: Option<&str>| {
            let host = host.map(str::to_owned);
            Cause::SlotMigrating(Some(Box::new(MigrationTarget { host, port: 7001 })))
        };
        for (text, cause) in [
            ("ASK 866 10.0.0.2:7001", ask(Some("10.0.0.2"))),
            ("ASK 866 ::1:7001", ask(Some("::1"))),
            ("ASK 866 :7001", ask(None)),
            ("TRYAGAIN Multiple keys request", Cause::SlotMigrating(None)),
            ("MOVED 866 10.0.0.2:7001", Cause::SlotMoved),
            (
                "ERR Script attempted to access a non local key in a cluster node",
                Cause::SlotMoved,
            ),
            (
                "ERR Error running script (call to f_a3): @user_script:2: WRONGTYPE Operation",
                Cause::ForeignData,
            ),
            (
                "ERR Error running script (call to f_a3): @user_script: 2: -OOM command",
                Cause::OutOfMemory,
            ),
            ("ERR unknown command 'SENTINEL'", Cause::UnknownCommand),
            ("ERR unknown command 'HELLO'", Cause::Other),
            (
                r#"Os { code: 111, kind: ConnectionRefused, message: "Connection refused" }"#,
                Cause::ConnectionRefused,
            ),
            (
                r#"Os { code: 2, kind: NotFound, message: "No such file or directory" }"#,
                Cause::ConnectionRefused,
            ),
            (
                r#"Os { code: 104, kind: ConnectionReset, message: "Connection reset by peer" }"#,
                Cause::Other,
            ),
        ] {
            assert_eq!(classify(text).at(&"host:1").cause(), &cause, "{text}");
        }
    }

    #[test]
    fn end_of_file_in_a_tls_handshake_is_a_closed_connection() {
        let text = r#"Custom { kind: UnexpectedEof, error: "tls handshake eof" }"#;
        assert!(is_closed_connection(&classify(text)));
    }

    #[test]
    fn dragonflys_wording_is_understood() {
        for (error, cause) in [
            (
                "-READONLY You can't write against a read only replica.",
                Cause::ReadOnly,
            ),
            ("-ERR Out of memory", Cause::OutOfMemory),
        ] {
            let located = format!("@user_script:2: {error}");
            let raised = format!("ERR Error running script (call to a1): {located}");
            for error in [
                classify(&raised),
                classify_caught(&located),
                classify_caught(error),
            ] {
                assert_eq!(error.cause(), &cause, "{error}");
            }
        }
    }

    #[test]
    fn quoted_key_does_not_decide_the_cause() {
        for name in ["TASK 1", "REMOVED 1", "WRONGTYPE 1", "Connection refused"] {
            let text =
                format!("NOPERM User u has no permissions to access the 'lw:{{{name}}}' key");
            assert_eq!(classify(&text).cause(), &Cause::Denied, "{text}");
        }
    }

    #[test]
    fn other_server_errors_are_permanent() {
        for text in [
            "OOM command not allowed when used memory > 'maxmemory'. script: a3, on @user_script:2.",
            "ERR Error running script (call to f_a3): @user_script:2: @user_script: 2: -OOM command not allowed when \
             used memory > 'maxmemory'.",
            "ERR unknown command 'EVALSHA', with args beginning with: 'BUSY' '2' 'lw:{BUSY}'",
            "ERR ACL failure in script: User u has no permissions to run the 'hset' command script: on @user_script:2.",
            "MOVED 866 127.0.0.1:7001",
            "NOPERM this user has no permissions to run the 'evalsha' command",
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        ] {
            assert!(
                matches!(classify(text), BackendError::Permanent(_)),
                "{text}"
            );
        }
    }
}
