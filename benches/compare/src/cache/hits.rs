//! Hits per second on one and on two threads, beside moka.

use std::hint::black_box;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use lockwright::{Client, LockError};
use tokio::runtime::Handle;

use super::ROUNDS;
use crate::Result;
use crate::workload::median;

const KEYS: usize = 1000;
const BATCH: u32 = 1000;
const ROUND: Duration = Duration::from_millis(500);

/// Must run on a multi-threaded runtime, whose workers renew the leases meanwhile.
pub async fn run(client: &Client) -> Result {
    let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
    let ours = client.cache::<u32>("hits", 10 * KEYS);
    let moka = moka::future::Cache::<String, Arc<u32>>::new(10 * KEYS as u64);
    for key in &keys {
        ours.get_with(key, || async { Ok::<_, LockError>(1) }).await?;
        moka.insert(key.clone(), Arc::new(1)).await;
    }
    let our_hit = async |key: &str| {
        let miss = || async { Err::<u32, _>("a miss") };
        ours.get_with(key, miss).await.expect("a hit")
    };
    let moka_hit = async |key: &str| moka.get(key).await.expect("a hit");

    let mut rates = [const { Vec::new() }; 4];
    for _ in 0..ROUNDS {
        for threads in [1, 2] {
            rates[threads - 1].push(rate(threads, &keys, &our_hit));
            rates[threads + 1].push(rate(threads, &keys, &moka_hit));
        }
    }
    let [one, two, moka_one, moka_two] = rates.map(|rates| median(rates) / 1e6);
    println!(
        "million hits/s on one and two threads: {one:.2} and {two:.2}; moka {moka_one:.2} and {moka_two:.2}"
    );
    Ok(())
}

fn rate(threads: usize, keys: &[String], hit: &(impl AsyncFn(&str) -> Arc<u32> + Sync)) -> f64 {
    let runtime = Handle::current();
    let measure = || {
        runtime.block_on(async {
            let (started, mut hits) = (Instant::now(), 0);
            while started.elapsed() < ROUND {
                for _ in 0..BATCH {
                    black_box(hit(keys[fastrand::usize(..keys.len())].as_str()).await);
                }
                hits += BATCH;
            }
            f64::from(hits) / started.elapsed().as_secs_f64()
        })
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(measure)).collect();
        let rates = threads.into_iter().map(|thread| thread.join());
        rates.map(|rate| rate.expect("no miss")).sum()
    })
}
