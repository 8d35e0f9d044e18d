//! The Lua scripts. A handshake makes sure that the server has them all, and calls use their hashes.

use std::sync::{LazyLock, OnceLock};

use sha1_smol::Sha1;

use super::epoch::gate::Access;
use super::lock_script::{self, LOCK_SCRIPT};
use crate::protocol::Strings;

/// Take the source from here, because each further use of the constant can add a copy to the binary.
pub static LOCK: Script = Script::new(LOCK_SCRIPT);
pub static INSPECT: Script = Script::new(include_str!("../../../lua/inspect.v2.lua"));
pub static FENCED: Script = Script::new(include_str!("../../../lua/fenced.v4.lua"));
pub static DISCARD: Script = Script::new(include_str!("../../../lua/discard.v1.lua"));
pub static EPOCH: Script = Script::new(include_str!("../../../lua/epoch.v1.lua"));
pub static SWEEP: Script = Script::new(include_str!("../../../lua/sweep.v1.lua"));
pub static REDISSON: Script = Script::new(concat!(
    include_str!("../../../lua/redisson/prelude.v4.lua"),
    include_str!("../../../lua/redisson/ids.v2.lua"),
    include_str!("../../../lua/redisson/cluster.v3.lua"),
    include_str!("../../../lua/redisson/state.v4.lua"),
    include_str!("../../../lua/redisson/renew.v4.lua"),
    include_str!("../../../lua/redisson/queue.v4.lua"),
    include_str!("../../../lua/redisson/release.v4.lua"),
    include_str!("../../../lua/redisson/writers.v2.lua"),
    include_str!("../../../lua/redisson/acquire.v4.lua"),
));

pub static DETECT_SHARDING: Script = Script::new(include_str!("../../../lua/probe.v2.lua"));
/// Replaces [`LOCK`] in polling mode.
pub static POLLING_LOCK: LazyLock<Script> = LazyLock::new(|| {
    Script::new([include_str!("../../../lua/polling.v2.lua"), LOCK.source].concat().leak())
});
/// Replaces [`LOCK`] on a cluster.
pub static CLUSTER_LOCK: LazyLock<Script> =
    LazyLock::new(|| Script::new(lock_script::for_cluster(LOCK.source).leak()));

pub static ALL: [&Script; 8] = [
    &LOCK,
    &DETECT_SHARDING,
    &INSPECT,
    &FENCED,
    &DISCARD,
    &EPOCH,
    &SWEEP,
    &REDISSON,
];

/// Returns the source of a script that does nothing, and whose hash depends on those of `scripts`.
/// It is loaded after them, so one call shows whether a server has them all. `SCRIPT EXISTS` would
/// need another ACL permission.
pub fn marker(scripts: &[&Script]) -> String {
    let hashes: Vec<_> = scripts.iter().map(|script| script.sha1()).collect();
    format!("return 1 -- lockwright has loaded {}", hashes.join(" "))
}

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
        self.sha1.get_or_init(|| sha1(self.source))
    }
}

pub fn sha1(source: &str) -> String {
    Sha1::from(source).digest().to_string()
}

/// An `EVALSHA` command.
pub struct ScriptCall {
    pub command: Strings,
    key_count: usize,
    pub route: Route,
    /// Set for the lock script, whose calls pass the gate and end with its argument.
    pub access: Option<Access>,
}

/// The position of `KEYS[1]` in the command.
const FIRST_KEY: usize = 3;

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

impl ScriptCall {
    pub fn new(script: &Script, keys: &[String], args: &[&str]) -> Self {
        let mut call = Self::start(script, keys.len(), Strings::default());
        for argument in keys.iter().map(String::as_str).chain(args.iter().copied()) {
            call.command.push(argument);
        }
        call
    }

    /// Starts a call in the empty buffer `command`. The caller appends `KEYS` and `ARGV` to it.
    pub fn start(script: &Script, key_count: usize, mut command: Strings) -> Self {
        command.push("EVALSHA");
        command.push(script.sha1());
        command.push_integer(key_count);
        Self {
            command,
            key_count,
            route: Route::Main,
            access: None,
        }
    }

    pub fn via(self, route: Route) -> Self {
        Self { route, ..self }
    }

    pub fn first_key(&self) -> &str {
        self.command.get(FIRST_KEY).unwrap_or_default()
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.command.iter().skip(FIRST_KEY).take(self.key_count)
    }

    pub fn without_other_keys(&self) -> Self {
        let start = self.command.iter().take(FIRST_KEY - 1);
        let args = self.command.iter().skip(FIRST_KEY + self.key_count);
        Self {
            command: start.chain(["1", self.first_key()]).chain(args).collect(),
            key_count: 1,
            route: self.route,
            access: self.access,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::timing::{
        GATE, GRACE_PERIOD, HANDOFF_LEASE, HASH_TTL, LONG_LEASE, QUEUE_TTL, RELAXED_LIVENESS_LEASE,
    };
    use crate::protocol::{ALL_PERMITS, TOKENS_PER_GRANT};

    /// The hashes of released scripts. A line goes with its script, and never changes.
    const RELEASED: &str = "
        9a5015a19794ec7a12c7314ee9f329143c7a9233 discard.v1
        a6c3ace9080926444809004cc77b612ca15a718d inspect.v2
        34eda372e05ab8619c396ccbf8bbe7861f292f03 probe.v2
        3ae47a598240efce7660b93b3645d2a7399939ec redisson.v4
    ";

    /// Prints the line for [`RELEASED`] if this version has none yet.
    fn assert_unchanged(version: &str, script: &Script) {
        let mut released = RELEASED.lines().filter_map(|line| line.trim().split_once(' '));
        match released.find(|(_, name)| *name == version) {
            Some((hash, _)) => assert_eq!(
                script.sha1(),
                hash,
                "{version} is released and must not change: restore it and add a new version"
            ),
            None => println!("{} {version}", script.sha1()),
        }
    }

    #[test]
    fn released_scripts_keep_their_hashes() {
        let lock = lock_script::FOLDER;
        assert_unchanged(lock, &LOCK);
        assert_unchanged(&format!("{lock}+cluster"), &CLUSTER_LOCK);
        assert_unchanged(&format!("{lock}+polling"), &POLLING_LOCK);
        assert_unchanged("discard.v1", &DISCARD);
        assert_unchanged("epoch.v1", &EPOCH);
        assert_unchanged("fenced.v4", &FENCED);
        assert_unchanged("inspect.v2", &INSPECT);
        assert_unchanged("probe.v2", &DETECT_SHARDING);
        assert_unchanged("redisson.v4", &REDISSON);
        assert_unchanged("sweep.v1", &SWEEP);
    }

    #[test]
    #[should_panic(expected = "must not change")]
    fn detects_another_script_under_a_released_version() {
        assert_unchanged("inspect.v2", &LOCK);
    }

    #[test]
    fn scripts_agree_with_the_protocols_constants() {
        let expected = [
            format!("ALL_PERMITS = '{ALL_PERMITS}'"),
            format!("TOKENS_PER_GRANT = {TOKENS_PER_GRANT}"),
            format!("GATE = {}", GATE.as_millis()),
            format!("GRACE_PERIOD = {}", GRACE_PERIOD.as_millis()),
            format!("HANDOFF_LEASE = {}", HANDOFF_LEASE.as_millis()),
            format!("HASH_TTL = {}", HASH_TTL.as_millis()),
            format!("LONG_LEASE = {}", LONG_LEASE.as_millis()),
            format!("QUEUE_TTL = {}", QUEUE_TTL.as_millis()),
            format!(
                "RELAXED_LIVENESS_LEASE = {}",
                RELAXED_LIVENESS_LEASE.as_millis()
            ),
        ];
        for definition in expected {
            assert!(
                LOCK.source.contains(&format!("\nlocal {definition}\n")),
                "{definition}"
            );
        }
        assert!(EPOCH.source.contains(&format!("\nlocal FULL_WAIT = {}\n", GATE.as_micros())));
        for expression in [
            format!("'relaxed' and {} or", RELAXED_LIVENESS_LEASE.as_millis()),
            format!("GRACE_PERIOD = math.min({}, ", GRACE_PERIOD.as_millis()),
        ] {
            assert!(REDISSON.source.contains(&expression), "{expression}");
        }
    }
}
