//! Options of other clients that cannot affect locking, so that services can share one URL.
//!
//! The names are in lower case and without separators, because each client has its own convention.
//!
//! An option does not belong here if it selects data (`keyPrefix`, `schema`) or a server
//! (`read_only`), asks for security, or could pass for a limit on a lock's wait (`lock_timeout`).
//! The pool option `acquire_timeout` is an exception, and is ignored with a warning.

use super::scheme::BackendKind;

const POOLS: &str = "
    absconnttl absconnttljitter acquiretimeout checkconnliveness checkouttimeout connectionlimit
    connmaxidletime connmaxlifetime connmaxlifetimejitter connttl healthcheckinterval
    idlecheckfrequency idletimeout idletimeoutmillis inactiveconnectionttl maxactiveconns
    maxconcurrentdials maxconnage maxconnectionlifetime maxconnections maxidle
    maxidleconnectionlifetime maxidleconns maxlifetime minidleconns persistent persistentid pool
    poolfifo poolhealthcheckperiod poolmax poolmaxconnidletime poolmaxconnlifetime
    poolmaxconnlifetimejitter poolmaxconns poolmin poolminconns poolminidleconns poolpingtimeout
    poolsize pooltimeout queueinterval queuelimit queuetarget reapingfrequency resetconnection
    resetonrelease singleconnectionclient ttlcheckinterval waitforconnections";

/// The lease determines these.
const TIMEOUTS_AND_RETRIES: &str = "
    autoreconnect autoresendunfulfilledcommands autoresubscribe cancelsignaltimeout commandtimeout
    connectiontimeoutmillis connecttimeout contexttimeoutenabled dialerretries dialerretrytimeout
    dialtimeout enablekeepalive enableofflinequeue failingtimeoutseconds hostrecheckseconds
    keepalive keepaliveinitialdelay keepalives keepalivescount keepalivesidle keepalivesinterval
    logintimeout maxloadingretrytime maxredirects maxretries maxretriesperrequest maxretrybackoff
    minretrybackoff querytimeout readtimeout reconnect retryinterval retryonerror retryontimeout
    socketconnecttimeout socketkeepalive sockettimeout sslresponsetimeout statementtimeout
    tcpkeepalive tcpusertimeout timeout writetimeout";

/// Names are always sent as UTF-8, and no reply is converted.
const ENCODINGS: &str = "
    bignumberstrings binarytransfer binarytransferdisable binarytransferenable characterencoding
    charset clientencoding collation columnswithalias datestrings decimalnumbers decoderesponses
    encoding encodingerrors fetchtypes jsonstrings loc parsetime rowsasarray servertimezone
    stringnumbers stringtype supportbignumbers timetruncate timezone typecast
    usejdbccomplianttimezoneshift uselegacydatetimecode useunicode zerodatetimebehavior";

/// These concern the application's own SQL. A pooler, which some of them imply, is detected.
const STATEMENTS: &str = "
    adaptivefetch advisorylocks allowmultiqueries autosave cacheprepstmts cacheresultsetmetadata
    cleanupsavepoints clientfoundrows defaultqueryexecmode defaultrowfetchsize
    descriptioncachecapacity elidesetautocommits interpolateparams maxpreparedstatements
    multiplestatements multistatements namedplaceholders preferquerymode prepare
    preparedstatementcachequeries preparedstatementcachesize preparedstatementcachesizemib
    preparedstatements preparethreshold prepstmtcachesize prepstmtcachesqllimit
    rewritebatchedinserts rewritebatchedstatements statementcachecapacity statementcachesize
    stmtcachesize uselocalsessionstate useserverprepstmts";

/// How a driver sets up, buffers and labels its connections.
const DRIVER_BEHAVIOR: &str = "
    assumeminserverversion cacheserverconfiguration clientinfotag compress compression
    connectionattributes connectionname disableclientinfo enableautopipelining enablereadycheck
    family lazy lazyconnect libname libraryname libraryversion libversion maintaintimestats
    maxallowedpacket maxpipeline nodelay receivebuffersize sendbuffersize serverversion
    socketreadsize tcpnodelay";

/// Supabase's markers, and the request of node-postgres for libpq's meaning of `sslmode`, which
/// always applies here.
const PROVIDERS: &str = "supa uselibpqcompat workaround";

pub fn is_irrelevant(option: &str, kind: BackendKind) -> bool {
    if kind == BackendKind::Postgres && option == "connect_timeout" {
        return false;
    }
    let option = without_separators(option);
    let lists = [
        POOLS,
        TIMEOUTS_AND_RETRIES,
        ENCODINGS,
        STATEMENTS,
        DRIVER_BEHAVIOR,
        PROVIDERS,
    ];
    lists
        .iter()
        .flat_map(|list| list.split_ascii_whitespace())
        .any(|name| name == option)
}

pub fn is_acquire_timeout(option: &str) -> bool {
    without_separators(option) == "acquiretimeout"
}

fn without_separators(option: &str) -> String {
    option.replace(['_', '-'], "")
}
