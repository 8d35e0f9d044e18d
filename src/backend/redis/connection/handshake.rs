//! Prepares a new connection: checks that the server can store locks, and has the scripts.

use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::time::Instant;

use super::redial::Redial;
use crate::backend::redis::config::{Discovery, RESPONSE_TIMEOUT, ServerConfig};
use crate::backend::redis::driver::Subscription;
use crate::backend::redis::error::{UNSUPPORTED_VERSION, is_closed_connection};
use crate::backend::redis::eviction::{INFO_MEMORY, Policy};
use crate::backend::redis::info::info_field;
use crate::backend::redis::lineage::{INFO_REPLICATION, Replication};
use crate::backend::redis::raw::RawConnection;
use crate::backend::redis::scripts::{self, Script};
use crate::protocol::{BackendError, Cause, Result};
use crate::runtime::{join_all, try_join_all};

/// Reports the server's version, mode and role, and needs no ACL permission.
pub const HELLO: &[&str] = &["HELLO", "3"];

/// The first release with `LPOS`.
const MIN_VERSION: [u32; 3] = [6, 0, 6];
/// The first release with `SSUBSCRIBE`.
const SHARD_CHANNELS_VERSION: [u32; 3] = [7, 0, 0];

/// A connection that is ready for lock operations.
pub struct Established {
    pub connection: RawConnection,
    pub subscription: Subscription,
    /// Whether the server was too full to accept the subscription.
    pub is_subscription_pending: bool,
    pub has_shard_channels: bool,
    pub eviction_policy: Policy,
    pub replication: Replication,
    /// When the question about that was sent.
    pub asked_at: Instant,
    /// Only on a connection with a gate, and unless the server hides it.
    pub run_id: Option<String>,
    /// Whether the server lacked the scripts, although no request had found one missing.
    pub has_lost_scripts: bool,
}

/// Which scripts a handshake sends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Loading {
    /// All of them, unless the server has their [marker](scripts::marker).
    IfMissing,
    /// All of them. A flush during a handshake, or a proxy, can leave the marker without them.
    Always,
    /// None, and nothing is checked either. For the [`exit`](crate::backend::redis::exit).
    Trusted,
}

pub(super) async fn establish(
    config: &ServerConfig,
    redial: &Redial,
    channel: Option<&str>,
    loading: Loading,
) -> Result<Established> {
    let epochs = channel.and(config.epochs.as_deref());
    let channels = Vec::from_iter(channel.into_iter().chain(epochs.map(|it| &*it.channel)));
    let mut connected = redial.connect(config, &channels).await;
    // A full Redis 8.8 refuses SUBSCRIBE, but holders must still be able to renew and release.
    let is_subscription_pending =
        matches!(&connected, Err(error) if *error.cause() == Cause::OutOfMemory);
    if is_subscription_pending {
        connected = RawConnection::connect(config, &[]).await;
    }
    let (connection, subscription) = connected.map_err(explain_closed_connection)?;
    if loading == Loading::Trusted {
        return Ok(Established {
            connection,
            subscription,
            is_subscription_pending: false,
            has_shard_channels: false,
            eviction_policy: Policy::Nothing,
            replication: Replication::Hidden,
            asked_at: Instant::now(),
            run_id: None,
            has_lost_scripts: false,
        });
    }
    let started_at = Instant::now();
    let needed = scripts::ALL.map(|script| config.polling.select(script));
    let marker = scripts::marker(&needed);
    // Pipelined into one round trip.
    let (hello, may_load, has_marker, numsub, memory, replication, server) = tokio::join!(
        biased;
        connection.send(HELLO),
        // Detect a missing permission now, rather than after the server's next restart.
        connection.send(&["SCRIPT", "LOAD", "return"]),
        connection.can_run(&marker),
        // The lock script uses this only under contention. Detect a missing permission now.
        connection.send(&["PUBSUB", "NUMSUB"]),
        connection.send(INFO_MEMORY),
        // An auxiliary connection has no channel, and reports no failover.
        OptionFuture::from(channel.map(|_| connection.send(INFO_REPLICATION))),
        OptionFuture::from(epochs.map(|_| connection.send(&["INFO", "server"]))),
    );
    let hello = hello?;
    check_server(config, &hello)?;
    // A full Valkey 9.2 refuses SCRIPT LOAD, but holders must still be able to renew and release.
    if let Err(error) = may_load
        && *error.cause() != Cause::OutOfMemory
    {
        return Err(error);
    }
    numsub?;
    let eviction_policy = Policy::parse(&unless_hidden(Some(memory))?);
    connection.set_round_trip_time(started_at.elapsed().min(RESPONSE_TIMEOUT));
    if loading == Loading::Always || !has_marker {
        load(&connection, &needed, &marker).await?;
    }
    if let Some(min_uptime) = config.min_uptime {
        let info = connection.send(&["INFO", "server"]).await?.concat();
        check_uptime(&info, min_uptime)?;
        if let Some(voters) = &config.voters
            && let Some(run_id) = info_field(&info, "run_id")
        {
            voters.register(&config.address.to_string(), run_id)?;
        }
    }

    Ok(Established {
        connection,
        subscription,
        is_subscription_pending,
        has_shard_channels: !is_older_than(&hello, SHARD_CHANNELS_VERSION),
        eviction_policy,
        has_lost_scripts: loading == Loading::IfMissing && !has_marker,
        replication: Replication::parse(&unless_hidden(replication)?),
        asked_at: started_at,
        run_id: info_field(&unless_hidden(server)?, "run_id").map(str::to_owned),
    })
}

/// Returns the text of a reply to `INFO`, which is empty if the server refuses the command. A server
/// that is only busy must not be taken for one that hides its identity.
fn unless_hidden(reply: Option<Result<Vec<String>>>) -> Result<String> {
    match reply {
        Some(Ok(lines)) => Ok(lines.concat()),
        Some(Err(error @ BackendError::Transient(_))) => Err(error),
        Some(Err(BackendError::Permanent(_))) | None => Ok(String::new()),
    }
}

/// The error stays transient, because a load balancer does the same while its server is down.
fn explain_closed_connection(error: BackendError) -> BackendError {
    if !is_closed_connection(&error) {
        return error;
    }
    error.map_message(|_| {
        "the connection was closed during the handshake; the likely cause is a proxy whose server \
         is down, or else one without RESP3, such as twemproxy, or a port that requires TLS"
            .to_owned()
    })
}

/// Sends the scripts, and then their marker.
async fn load(connection: &RawConnection, scripts: &[&Script], marker: &str) -> Result<()> {
    let sources = || scripts.iter().map(|script| script.source).chain([marker]);
    let commands = Vec::from_iter(sources().map(|source| ["SCRIPT", "LOAD", source]));
    let refusal = match try_join_all(commands.iter().map(|it| connection.send(it))).await {
        Err(error) if *error.cause() == Cause::OutOfMemory => error,
        result => return result.map(drop),
    };
    // A full Valkey 9.2 still stores the script of an EVAL, even if it fails. Without keys, ours
    // change nothing. The ACL may deny this, but another client may have sent the scripts.
    let commands = Vec::from_iter(sources().map(|source| ["EVAL", source, "0"]));
    join_all(commands.iter().map(|command| connection.send(command))).await;
    if connection.can_run(marker).await {
        Ok(())
    } else {
        Err(refusal)
    }
}

/// Checks the version, mode and role in a reply to [`HELLO`].
pub fn check_server(config: &ServerConfig, hello: &[String]) -> Result<()> {
    let field = |name| hello_field(hello, name);
    if is_older_than(hello, MIN_VERSION) {
        return Err(BackendError::permanent(UNSUPPORTED_VERSION));
    }
    // Dragonfly uses the older word.
    let is_replica = matches!(field("role"), "replica" | "slave");
    if matches!(config.discovery, Discovery::Sentinel(_)) && is_replica {
        // The next attempt starts with another Sentinel.
        return Err(BackendError::transient(
            "a Sentinel reports this server as the primary, but it is a replica",
        ));
    }
    let expects_cluster = matches!(config.discovery, Discovery::Cluster { .. });
    let verdict = match field("mode") {
        // A replica is harmless in a cluster, where it redirects requests to its primary.
        "cluster" if expects_cluster => Ok(()),
        _ if expects_cluster => Err(format!(
            "the server is not a cluster node ({})",
            config.advice.for_standalone_server()
        )),
        "cluster" => Err(format!(
            "the server is a cluster node ({})",
            config.advice.for_cluster_node()
        )),
        "sentinel" => Err(format!(
            "the server is a Sentinel ({})",
            config.advice.for_sentinel()
        )),
        _ if is_replica => {
            Err("the server is a replica (connect to the primary, or use Sentinel)".to_owned())
        }
        _ => Ok(()),
    };
    verdict.map_err(BackendError::permanent)
}

fn hello_field<'a>(hello: &'a [String], name: &str) -> &'a str {
    let mut items = hello.iter().skip_while(|item| *item != name);
    items.nth(1).map_or("", String::as_str)
}

/// A server that reports no version counts as recent.
fn is_older_than(hello: &[String], release: [u32; 3]) -> bool {
    let parts = hello_field(hello, "version").split('.');
    let version: Vec<u32> = parts.flat_map(str::parse).collect();
    version.len() >= 3 && version[..] < release[..]
}

fn check_uptime(info: &str, min_uptime: Duration) -> Result<()> {
    let seconds: u64 = info_field(info, "uptime_in_seconds")
        .and_then(|seconds| seconds.parse().ok())
        .unwrap_or(0);
    // The server counts the second in which it started as a full second.
    let uptime = Duration::from_secs(seconds.saturating_sub(1));
    if uptime < min_uptime {
        let remaining = (min_uptime - uptime).as_secs_f32().ceil();
        return Err(BackendError::transient(format!(
            "the server started less than one lease ago, and can vote in {remaining} s"
        )));
    }
    Ok(())
}
