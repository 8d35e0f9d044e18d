//! What a cluster's nodes spend on each other's messages, with shard channels and without.
//!
//! The second case takes the permission `SPUBLISH` away, as the minimum ACL does. Bytes on the
//! cluster bus are those that the nodes write, less those for clients, so this needs Linux.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use support::cluster::Cluster;
use support::server::Server;

use crate::Result;

/// Each phase repeats the same work on every shard, so more shards mean more work in all.
const HANDOFFS_PER_SHARD: u64 = 800;
const WRITES_PER_SHARD: u64 = 50;
const CLIENTS: usize = 8;

pub async fn run() -> Result {
    for primaries in [3, 6] {
        let cluster = Cluster::start(primaries, 0).await;
        let on_shard = |prefix, shard| {
            let mut names = (0..).map(|number| format!("{prefix}-{number}"));
            names
                .find(|name| cluster.slot_of(name) * primaries / 16384 == shard)
                .expect("a name")
        };
        let names = |prefix| (0..primaries).map(|it| on_shard(prefix, it)).collect::<Vec<_>>();
        let (fair, cached) = (names("fair"), names("cached"));
        let connect = |_| Client::connect(cluster.url()).into_future();
        let clients = try_join_all((0..CLIENTS).map(connect)).await?;
        for (mode, rule) in [("broadcast", "-spublish"), ("sharded", "+spublish")].repeat(3) {
            for node in 0..primaries {
                cluster.ok(node, &format!("ACL SETUSER default {rule}"));
            }
            let label = format!("{primaries} primaries, {mode}");
            let handoffs = async |count| hand_off(&clients, &fair, count).await;
            measure(
                &cluster,
                &format!("{label}, fair handoff"),
                HANDOFFS_PER_SHARD,
                handoffs,
            )
            .await?;
            let writes = async |count| write(&clients, &cached, count).await;
            measure(
                &cluster,
                &format!("{label}, cached write"),
                WRITES_PER_SHARD,
                writes,
            )
            .await?;
        }
    }
    Ok(())
}

async fn measure(
    cluster: &Cluster,
    label: &str,
    per_shard: u64,
    work: impl AsyncFn(u64) -> Result,
) -> Result {
    work(per_shard / 10).await?;
    let total = |of: fn(&Server) -> f64| cluster.nodes.iter().map(of).sum::<f64>();
    let sample = || [bus_bytes, broadcasts, Server::cpu_seconds].map(total);
    let before = sample();
    work(per_shard).await?;
    let (after, count) = (sample(), (per_shard * cluster.nodes.len() as u64) as f64);
    let [bytes, broadcasts, cpu] = [0, 1, 2].map(|index| (after[index] - before[index]) / count);
    let micros_per_node = cpu * 1e6 / cluster.nodes.len() as f64;
    println!(
        "{label}: {bytes:.0} bus bytes, {broadcasts:.3} broadcasts, {micros_per_node:.1} µs per node"
    );
    Ok(())
}

/// All clients contend for each lock.
async fn hand_off(clients: &[Client], names: &[String], count: u64) -> Result {
    let contend = async |client: &Client, name: &String| {
        for _ in 0..count / clients.len() as u64 {
            client.fair_lock(name).await?.unlock().await?;
        }
        anyhow::Ok(())
    };
    let pairs = names.iter().flat_map(|name| clients.iter().map(move |client| (client, name)));
    try_join_all(pairs.map(|(client, name)| contend(client, name))).await?;
    Ok(())
}

/// All clients load each key, and then one of them writes it.
async fn write(clients: &[Client], names: &[String], count: u64) -> Result {
    let write_key = async |name: &String| {
        let caches: Vec<_> = clients.iter().map(|client| client.rw_lock(name).cached()).collect();
        let value = AtomicU64::new(0);
        let load = || async { Ok::<_, LockError>(value.load(Relaxed)) };
        for written in 0..count {
            let values = try_join_all(caches.iter().map(|cache| cache.get(load()))).await?;
            assert!(values.iter().all(|value| **value == written));
            let guard = clients[0].rw_lock(name).write().await?;
            value.fetch_add(1, Relaxed);
            guard.unlock().await?;
        }
        anyhow::Ok(())
    };
    try_join_all(names.iter().map(write_key)).await?;
    Ok(())
}

fn broadcasts(node: &Server) -> f64 {
    node.command_calls(&["publish"]) as f64
}

fn bus_bytes(node: &Server) -> f64 {
    let field = |text: &str, name| {
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.expect("the field should be reported")
    };
    let stats = node.connection().ok(&["INFO", "stats"]).text();
    let io = std::fs::read_to_string(format!("/proc/{}/io", node.pid())).expect("this needs Linux");
    let (written, to_clients): (f64, f64) = (
        field(&io, "wchar:"),
        field(&stats, "total_net_output_bytes:"),
    );
    written - to_clients
}
