//! Four instances serve steady reads and writes, and one is killed every ten seconds.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use support::http::{JSON, request};
use support::server::Server;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use super::{Instance, call};
use crate::Result;

const INSTANCES: usize = 4;
const KEYS: usize = 100;
const KILLS: usize = 12;
const KILL_INTERVAL: Duration = Duration::from_secs(10);
/// Requests start at this interval however long earlier ones take, and every tenth is a write.
const REQUEST_INTERVAL: Duration = Duration::from_millis(4);

#[derive(Default)]
struct Price {
    /// One write at a time, so that the price only rises.
    last_written: tokio::sync::Mutex<u64>,
    acknowledged: AtomicU64,
}

#[derive(Default)]
struct Fleet {
    /// The port of each running instance, and a number that no other instance has had.
    instances: Mutex<Vec<(u16, usize)>>,
    prices: Vec<Price>,
    reads: Mutex<Vec<Duration>>,
    writes: Mutex<Vec<Duration>>,
}

impl Fleet {
    /// Returns the price and the latency, or `None` if the instance was killed before it replied.
    async fn send(&self, route: &str, body: &str) -> Option<(u64, Duration)> {
        let instance = self.instances.lock().unwrap()[fastrand::usize(..INSTANCES)];
        let started = Instant::now();
        let Ok(response) = request(instance.0, route, JSON, body).await else {
            assert!(
                !self.instances.lock().unwrap().contains(&instance),
                "{route}: no reply"
            );
            return None;
        };
        if response.status == 0 && !self.instances.lock().unwrap().contains(&instance) {
            return None;
        }
        assert_eq!(response.status, 200, "{route}");
        Some((response.body.parse().unwrap(), started.elapsed()))
    }

    async fn read(&self, key: usize) {
        let expected = self.prices[key].acknowledged.load(SeqCst);
        if let Some((price, latency)) = self.send(&format!("GET /prices/{key}"), "").await {
            assert!(
                price >= expected,
                "stale read of {key}: {price} after {expected}"
            );
            self.reads.lock().unwrap().push(latency);
        }
    }

    async fn write(&self, key: usize) {
        let mut price = self.prices[key].last_written.lock().await;
        *price += 1;
        if let Some((_, latency)) =
            self.send(&format!("PUT /prices/{key}"), &price.to_string()).await
        {
            self.prices[key].acknowledged.store(*price, SeqCst);
            self.writes.lock().unwrap().push(latency);
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis, and takes two minutes"]
async fn fleet_keeps_serving_while_instances_are_killed_nightly() -> Result {
    let (server, mut running) = (Server::start(), Vec::new());
    let fleet = Arc::new(Fleet {
        prices: (0..KEYS).map(|_| Price::default()).collect(),
        ..Fleet::default()
    });
    for number in 0..INSTANCES {
        running.push(Instance::start(&server).await?);
        fleet.instances.lock().unwrap().push((running[number].port, number));
    }
    for key in 0..KEYS {
        call(running[0].port, &format!("PUT /prices/{key}"), "0").await?;
    }

    let mut requests = JoinSet::new();
    let traffic = async {
        let mut ticks = interval(REQUEST_INTERVAL);
        loop {
            ticks.tick().await;
            let (fleet, key) = (fleet.clone(), fastrand::usize(..KEYS));
            match fastrand::u8(..10) {
                0 => requests.spawn(async move { fleet.write(key).await }),
                _ => requests.spawn(async move { fleet.read(key).await }),
            };
        }
    };
    let kills = async {
        for kill in 0..KILLS {
            sleep(KILL_INTERVAL).await;
            let (index, successor) = (kill % INSTANCES, Instance::start(&server).await?);
            fleet.instances.lock().unwrap()[index] = (successor.port, INSTANCES + kill);
            std::mem::replace(&mut running[index], successor).process.kill().await?;
        }
        sleep(KILL_INTERVAL).await;
        anyhow::Ok(())
    };
    tokio::select! {
        () = traffic => {}
        result = kills => result?,
    }
    requests.join_all().await;

    let [reads, writes] = [&fleet.reads, &fleet.writes].map(|latencies| {
        let mut latencies = latencies.lock().unwrap().clone();
        latencies.sort();
        latencies
    });
    for (kind, latencies) in [("reads", reads), ("writes", writes)] {
        let at = |permille| latencies[(latencies.len() - 1) * permille / 1000];
        let (count, median, tail, slowest) = (latencies.len(), at(500), at(999), at(1000));
        println!(
            "{count} {kind}: median {median:.1?}, 99.9th percentile {tail:.1?}, slowest {slowest:.1?}"
        );
    }
    Ok(())
}
