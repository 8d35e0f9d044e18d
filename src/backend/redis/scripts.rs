//! The Lua scripts. Each connection loads all of them, and then calls them by hash.

use std::sync::{LazyLock, OnceLock};

use sha1_smol::Sha1;

use super::lock_script::LOCK_SCRIPT;

pub static LOCK: Script = Script::new(LOCK_SCRIPT);
pub static INSPECT: Script = Script::new(include_str!("../../../lua/inspect.v2.lua"));
pub static FENCED: Script = Script::new(include_str!("../../../lua/fenced.v2.lua"));
pub static REDISSON: Script = Script::new(concat!(
    include_str!("../../../lua/redisson/prelude.v2.lua"),
    include_str!("../../../lua/redisson/ids.v2.lua"),
    include_str!("../../../lua/redisson/state.v2.lua"),
    include_str!("../../../lua/redisson/renew.v2.lua"),
    include_str!("../../../lua/redisson/queue.v3.lua"),
    include_str!("../../../lua/redisson/release.v2.lua"),
    include_str!("../../../lua/redisson/writers.v2.lua"),
    include_str!("../../../lua/redisson/acquire.v2.lua"),
));

pub static PROBE: Script = Script::new(include_str!("../../../lua/probe.v2.lua"));
/// Replaces [`LOCK`] in polling mode.
pub static POLLING_LOCK: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        [include_str!("../../../lua/polling.v2.lua"), LOCK_SCRIPT]
            .concat()
            .leak(),
    )
});

pub static ALL: [&Script; 5] = [&LOCK, &PROBE, &INSPECT, &FENCED, &REDISSON];

pub struct Script {
    pub source: &'static str,
    sha1: OnceLock<String>,
}

impl Script {
    const fn new(source: &'static str) -> Self {
        Self {
            source,
            sha1: OnceLock::new(),
        }
    }

    pub fn sha1(&self) -> &str {
        self.sha1
            .get_or_init(|| Sha1::from(self.source).digest().to_string())
    }
}

/// A script with its `KEYS` and `ARGV`.
#[derive(Clone, Copy)]
pub struct ScriptCall<'a> {
    pub script: &'a Script,
    pub keys: &'a [String],
    pub args: &'a [&'a str],
    pub route: Route,
}

/// Which connection a call uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The subscribed connection to the key's primary.
    Main,
    /// A connection without a subscription, which the pub/sub output limit does not apply to.
    Bulk,
    /// Like `Main`. While the slot migrates, the call is repeated with only its first key, on the
    /// node that has that key.
    FollowFirstKey,
}

impl<'a> ScriptCall<'a> {
    pub fn new(script: &'a Script, keys: &'a [String], args: &'a [&'a str]) -> Self {
        Self {
            script,
            keys,
            args,
            route: Route::Main,
        }
    }

    pub fn via(self, route: Route) -> Self {
        Self { route, ..self }
    }
}
