//! Options of other clients that cannot affect locking, so that services can share one URL.
//!
//! An option that selects data (`keyPrefix`, `schema`) or asks for security does not belong here.

use super::scheme::BackendKind;

/// In lower case and without separators, because each client has its own convention.
const POOLS: &[&str] = &[
    "connectionlimit",
    "connmaxidletime",
    "connmaxlifetime",
    "healthcheckinterval",
    "maxactiveconns",
    "maxconnections",
    "maxidleconns",
    "minidleconns",
    "pool",
    "poolfifo",
    "poolhealthcheckperiod",
    "poolmaxconnidletime",
    "poolmaxconnlifetime",
    "poolmaxconns",
    "poolminconns",
    "poolsize",
    "pooltimeout",
    "singleconnectionclient",
];

/// The lease determines these.
const TIMEOUTS_AND_RETRIES: &[&str] = &[
    "autoreconnect",
    "connecttimeout",
    "dialtimeout",
    "keepalive",
    "keepalives",
    "keepalivescount",
    "keepalivesidle",
    "keepalivesinterval",
    "maxretries",
    "maxretriesperrequest",
    "maxretrybackoff",
    "minretrybackoff",
    "readtimeout",
    "reconnect",
    "retryonerror",
    "retryontimeout",
    "socketconnecttimeout",
    "socketkeepalive",
    "sockettimeout",
    "tcpusertimeout",
    "timeout",
    "writetimeout",
];

/// Names are always sent as UTF-8, and no reply is converted.
const DRIVER_BEHAVIOR: &[&str] = &[
    "characterencoding",
    "charset",
    "clientencoding",
    "collation",
    "decoderesponses",
    "encoding",
    "encodingerrors",
    "family",
    "lazyconnect",
    "libname",
    "libraryname",
    "libraryversion",
    "libversion",
    "loc",
    "parsetime",
    "preparedstatementcachesize",
    "servertimezone",
    "socketreadsize",
    "statementcachecapacity",
    "statementcachesize",
    "timezone",
    "useunicode",
];

/// Supabase's markers, and the request of node-postgres for libpq's meaning of `sslmode`, which
/// always applies here.
const PROVIDERS: &[&str] = &["supa", "uselibpqcompat", "workaround"];

pub fn is_irrelevant(option: &str, kind: BackendKind) -> bool {
    if kind == BackendKind::Postgres && option == "connect_timeout" {
        return false;
    }
    let option = option.replace(['_', '-'], "");
    [POOLS, TIMEOUTS_AND_RETRIES, DRIVER_BEHAVIOR, PROVIDERS]
        .iter()
        .any(|it| it.contains(&&*option))
}
