//! How many lookups have to load, beside moka, and the script calls for many keys at once.

use std::future::ready;

use lockwright::{Client, LockError};
use support::server::Server;

use crate::Result;

const KEYS: u32 = 10_000;
const CAPACITY: usize = 1000;
const LOOKUPS: u32 = 500_000;

pub async fn run() -> Result {
    for one_off_percent in [0, 20] {
        hit_ratios(one_off_percent).await?;
    }
    script_calls().await
}

/// Both caches get the same keys, drawn from a Zipf distribution with the exponent 0.99.
async fn hit_ratios(one_off_percent: u8) -> Result {
    let weights = (1..=KEYS).scan(0.0, |sum, rank| {
        *sum += f64::from(rank).powf(-0.99);
        Some(*sum)
    });
    let (cumulative, mut random) = (Vec::from_iter(weights), fastrand::Rng::with_seed(1));
    let ours = Client::connect("memory://").await?.cache("c", CAPACITY);
    let moka = moka::future::Cache::new(CAPACITY as u64);
    let (mut our_loads, mut moka_loads) = (0, 0);
    for lookup in 0..LOOKUPS {
        let point = random.f64() * cumulative[cumulative.len() - 1];
        let key = match random.u8(..100) < one_off_percent {
            true => format!("once-{lookup}"),
            false => cumulative.partition_point(|sum| *sum < point).to_string(),
        };
        let load = async {
            our_loads += 1;
            Ok::<_, LockError>(())
        };
        ours.get(&key, load).await?;
        moka.get_with(key, async { moka_loads += 1 }).await;
        // moka exceeds its capacity until this has run.
        moka.run_pending_tasks().await;
    }
    let percent = |loads| 100.0 - f64::from(loads) * 100.0 / f64::from(LOOKUPS);
    println!(
        "hit ratio with {one_off_percent}% one-off keys: {:.1}%; moka {:.1}%",
        percent(our_loads),
        percent(moka_loads)
    );
    Ok(())
}

async fn script_calls() -> Result {
    let server = Server::start();
    let [reader, writer] = [
        Client::connect(server.url()).await?,
        Client::connect(server.url()).await?,
    ];
    let (cache, keys) = (
        reader.cache("c", 1000),
        Vec::from_iter((0..200).map(|key| key.to_string())),
    );
    let load = |keys: Vec<String>| ready(anyhow::Ok(keys.into_iter().map(|key| (key, 1))));
    let before = server.script_calls();
    cache.get_many_with(&keys[..100], load).await?;
    let page = server.script_calls() - before;

    cache.get_many_with(&keys, load).await?;
    let before = server.script_calls();
    let write = writer.cache::<u32>("c", 1).write_all(&keys);
    write.call_to_completion(|_| ready(anyhow::Ok(()))).await?;
    let write = server.script_calls() - before;
    println!(
        "script calls: {page} for 100 cold keys, {write} to write 200 that another client has cached"
    );
    Ok(())
}
