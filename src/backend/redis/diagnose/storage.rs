//! The checks of `lockwright doctor` on what a full, restarted or flushed server does to locks.

use crate::backend::redis::config::ServerConfig;
use crate::backend::redis::connection::Connection;
use crate::backend::redis::eviction::Policy;
use crate::backend::redis::info::info_field;
use crate::backend::redis::router::Router;
use crate::protocol::Check;
use crate::runtime::join_all;

/// Enough to show a proxy that answers from any of its servers.
const IDENTITY_SAMPLES: usize = 3;

/// How a client treats the server.
#[derive(Clone, Copy)]
struct Protection {
    /// It reclaims holds, and pins their keys.
    has_epochs: bool,
    allows_eviction: bool,
}

/// Checks each primary that replies to `INFO`, and whether a loss of data would be noticed.
pub async fn run(router: &Router, config: &ServerConfig) -> Vec<Check> {
    let protection = Protection {
        has_epochs: config.epochs.is_some(),
        allows_eviction: config.eviction.is_allowed(),
    };
    let (servers, mut checks) = (router.server_info().await, Vec::new());
    let has_several = servers.len() > 1 || config.voters.is_some();
    for server in &servers {
        let prefix = if has_several {
            format!("{}: ", server.address)
        } else {
            String::new()
        };
        if let Ok(info) = &server.report {
            let findings = [
                check_memory(info, protection),
                check_persistence(info, protection),
            ];
            // A client with epochs also has the checks of a failover.
            let replicas = (!protection.has_epochs).then(|| check_replicas(info));
            let findings = findings.into_iter().chain(replicas);
            checks.extend(findings.map(|check| with_prefix(&prefix, check)));
        }
    }
    if protection.has_epochs {
        let nodes = router.nodes();
        let gaps = join_all(nodes.iter().map(|node| find_gap(node, config))).await;
        checks.push(match gaps.into_iter().flatten().next() {
            Some(gap) => Check::Warning(format!("data loss: {gap}")),
            None => Check::Passed(
                "data loss: holders that stay reachable keep their locks through a restart, an old \
                 snapshot or a flush"
                    .into(),
            ),
        });
    }
    checks
}

fn check_memory(info: &str, protection: Protection) -> Check {
    let number = |name| info_field(info, name).and_then(|it| it.parse::<u64>().ok());
    let limit = number("maxmemory").filter(|limit| *limit > 0);
    let is_nearly_full = limit.is_some_and(|limit| number("used_memory") > Some(limit / 10 * 9));
    let evicts = |name| {
        format!("memory: maxmemory-policy {name} can evict held locks (set it to noeviction)")
    };
    match Policy::parse(info) {
        Policy::Nothing if is_nearly_full => Check::Failed(
            "memory: over 90% used, and a full server rejects new locks (raise maxmemory)".into(),
        ),
        Policy::Nothing => Check::Passed("memory: the server evicts nothing".into()),
        Policy::KeysWithExpiry(name) if protection.has_epochs => Check::Passed(format!(
            "memory: maxmemory-policy {name} cannot evict held locks, which have no expiry"
        )),
        Policy::KeysWithExpiry(name) | Policy::AnyKey(name) if protection.allows_eviction => {
            Check::Warning(evicts(name))
        }
        Policy::KeysWithExpiry(name) | Policy::AnyKey(name) => Check::Failed(evicts(name)),
        Policy::Hidden if protection.has_epochs => Check::Warning(
            "memory: no eviction policy reported (check that it is noeviction or volatile-*)"
                .into(),
        ),
        Policy::Hidden => Check::Warning(
            "memory: no eviction policy reported (check that eviction is off)".into(),
        ),
    }
}

fn check_persistence(info: &str, protection: Protection) -> Check {
    let failed = |name| info_field(info, name) == Some("err");
    if failed("rdb_last_bgsave_status") || failed("aof_last_write_status") {
        Check::Failed(
            "persistence: the last disk write failed, so the server may reject locks (check its log)".into(),
        )
    } else if info_field(info, "aof_enabled") == Some("1") {
        Check::Passed("persistence: AOF is on, so a restart loses only the last second".into())
    } else if protection.has_epochs {
        Check::Warning(
            "persistence: AOF is off, so a restart can lose kept locks, fenced values and the records \
             of jobs (turn it on if you use those)"
                .into(),
        )
    } else {
        Check::Warning(
            "persistence: AOF is off, so a restart loses held locks \
             (keep the server down for the longest lease)"
                .into(),
        )
    }
}

/// For Redlock and the Redisson format, whose clients do not notice that a primary has been replaced.
fn check_replicas(info: &str) -> Check {
    // Redis reports this field only if min-replicas-to-write is set.
    let requires_replicas = info_field(info, "min_slaves_good_slaves").is_some();
    match info_field(info, "connected_slaves").and_then(|it| it.parse::<u32>().ok()) {
        None | Some(0) => Check::Passed("replicas: none".into()),
        Some(count @ 2..) if !requires_replicas => Check::Failed(format!(
            "replicas: {count}, and after a failover a partitioned primary would keep granting \
             locks to clients without the URL option `replicas` (set min-replicas-to-write to 1)"
        )),
        Some(count) => Check::Warning(format!(
            "replicas: {count}; a failover can lose the most recent locks \
             unless clients set the URL option `replicas`"
        )),
    }
}

/// Returns what the clients of this server would not notice.
async fn find_gap(node: &Connection, config: &ServerConfig) -> Option<&'static str> {
    let address = node.connected_address()?;
    let sample = || async {
        let connection = Connection::auxiliary(config.with_address(address.clone()));
        let info = connection.send(&["INFO", "server"]).await;
        info.map(|info| info_field(&info.concat(), "run_id").map(str::to_owned))
    };
    let own = node.send(&["INFO", "server"]).await.unwrap_or_default().concat();
    let Some(own) = info_field(&own, "run_id") else {
        return Some(
            "the server hides its run_id, so an old snapshot or a promotion is noticed only if it \
             lacks the scripts, as on Redis 7 or later (allow INFO if you can)",
        );
    };
    let others = join_all((0..IDENTITY_SAMPLES).map(|_| sample())).await;
    if others.iter().flatten().any(|run_id| run_id.as_deref() != Some(own)) {
        return Some(
            "the server's run_id differs between connections, so a new connection can wait 4 s, and \
             an old snapshot can go unnoticed (connect to the primary without this proxy)",
        );
    }
    node.is_unguarded().then_some(
        "a script cannot read a key of another slot, so a flush can admit a second holder \
         (do not flush this server while it has locks)",
    )
}

fn with_prefix(prefix: &str, check: Check) -> Check {
    match check {
        Check::Passed(text) => Check::Passed(format!("{prefix}{text}")),
        Check::Warning(text) => Check::Warning(format!("{prefix}{text}")),
        Check::Failed(text) => Check::Failed(format!("{prefix}{text}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_fails_only_where_a_held_lock_can_be_evicted_or_a_new_one_refused() {
        let verdict = |policy, has_epochs, allows_eviction| {
            let info = format!("used_memory:95\r\nmaxmemory:100\r\nmaxmemory_policy:{policy}\r\n");
            match check_memory(
                &info,
                Protection {
                    has_epochs,
                    allows_eviction,
                },
            ) {
                Check::Passed(_) => "ok",
                Check::Warning(_) => "warning",
                Check::Failed(_) => "failure",
            }
        };
        assert_eq!(verdict("noeviction", true, false), "failure");
        assert_eq!(verdict("volatile-lru", true, false), "ok");
        assert_eq!(verdict("volatile-lru", false, false), "failure");
        assert_eq!(verdict("volatile-lru", false, true), "warning");
        assert_eq!(verdict("allkeys-lru", true, false), "failure");
        assert_eq!(verdict("allkeys-lru", true, true), "warning");
    }
}
