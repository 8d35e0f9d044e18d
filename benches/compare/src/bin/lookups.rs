//! Cache lookups on `memory://`, beside moka and the last release.
//!
//! * `lookups rates` times hits by `u64` and by string key, in interleaved rounds.
//! * `lookups ratios` prints the hit ratios with mixed weights.
//! * `lookups hits current|released|typed|idle|moka COUNT` makes that many hits, for callgrind.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use lockwright::{Client, KeyedCache};
use moka::future::Cache as Moka;

const HOT_KEYS: usize = 1000;

/// Outlasts a run under callgrind, which may not renew it.
const LEASE: Duration = Duration::from_secs(120);

/// Draws the weight of one key.
type Weights = fn(&mut fastrand::Rng) -> u32;

const WEIGHTS: [(&str, Weights); 3] = [
    ("1 to 100 kB, uniform", |random| random.u32(1000..=100_000)),
    ("0.1 to 100 kB, log-uniform", |random| {
        (100.0 * 1000_f64.powf(random.f64())) as u32
    }),
    ("1 kB, and one in ten 100 kB", |random| {
        if random.u8(..10) == 0 { 100_000 } else { 1000 }
    }),
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["rates"] => rates().await,
        ["ratios"] => ratios().await,
        ["hits", cache, count] => hits(cache, count.parse()?).await,
        _ => bail!("usage: lookups rates | ratios | hits current|released|typed|idle|moka COUNT"),
    }
}

async fn load() -> Result<u32> {
    Ok(1)
}

async fn typed_cache() -> Result<KeyedCache<u64, u32>> {
    Ok(Client::connect("memory://")
        .await?
        .cache("c", 10 * HOT_KEYS)
        .lease(LEASE)
        .keyed())
}

async fn typed_hits(cache: &KeyedCache<u64, u32>, count: usize) -> Result<()> {
    for index in 0..count {
        black_box(cache.get_with(&id(index), load).await?);
    }
    Ok(())
}

async fn moka_cache() -> Moka<u64, Arc<u32>> {
    let cache = Moka::new(10 * HOT_KEYS as u64);
    for index in 0..HOT_KEYS {
        cache.insert(id(index), Arc::new(1)).await;
    }
    cache
}

async fn moka_hits(cache: &Moka<u64, Arc<u32>>, count: usize) {
    for index in 0..count {
        black_box(cache.get(&id(index)).await.expect("a hit"));
    }
}

/// Returns an ID of seven digits.
fn id(index: usize) -> u64 {
    black_box(1_000_000 + (index % HOT_KEYS) as u64 * 7919)
}

async fn hits(cache: &str, count: usize) -> Result<()> {
    let keys: Vec<_> = (0..HOT_KEYS).map(|key| key.to_string()).collect();
    macro_rules! plain_hits {
        ($library:ident) => {{
            let client = $library::Client::connect("memory://").await?;
            let cache = client.cache("c", 10 * HOT_KEYS).lease(LEASE);
            for key in keys.iter().cycle().take(count) {
                black_box(cache.get_with(key, load).await?);
            }
        }};
    }
    match cache {
        "current" => plain_hits!(lockwright),
        "released" => plain_hits!(released),
        "typed" => typed_hits(&typed_cache().await?, count).await?,
        "idle" => typed_hits(&typed_cache().await?.max_idle(LEASE), count).await?,
        "moka" => moka_hits(&moka_cache().await, count).await,
        _ => bail!("unknown cache {cache:?}: expected current, released, typed, idle or moka"),
    }
    Ok(())
}

async fn rates() -> Result<()> {
    let (ours, moka) = (typed_cache().await?, moka_cache().await);
    let our_hits = async |count| typed_hits(&ours, count).await;
    compare_rates("u64", our_hits, async |count| moka_hits(&moka, count).await).await?;

    let keys: Vec<_> = (0..HOT_KEYS).map(|index| id(index).to_string()).collect();
    let client = Client::connect("memory://").await?;
    let ours = client.cache("c", 10 * HOT_KEYS).lease(LEASE);
    let moka = Moka::<String, Arc<u32>>::new(10 * HOT_KEYS as u64);
    for key in &keys {
        moka.insert(key.clone(), Arc::new(1)).await;
    }
    let our_hits = async |count| {
        for key in keys.iter().cycle().take(count) {
            black_box(ours.get_with(key, load).await?);
        }
        Ok(())
    };
    let moka_hits = async |count| {
        for key in keys.iter().cycle().take(count) {
            black_box(moka.get(key).await.expect("a hit"));
        }
    };
    compare_rates("string", our_hits, moka_hits).await
}

/// Each function makes as many hits as it is told to.
async fn compare_rates(
    key_type: &str,
    ours: impl AsyncFn(usize) -> Result<()>,
    moka: impl AsyncFn(usize),
) -> Result<()> {
    const ROUNDS: usize = 501;
    const HITS: usize = 10_000;
    ours(HOT_KEYS).await?;
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let started = Instant::now();
        ours(HITS).await?;
        let our_time = started.elapsed();
        moka(HITS).await;
        ratios.push((started.elapsed() - our_time).div_duration_f64(our_time));
    }
    ratios.sort_by(f64::total_cmp);
    let [low, median, high] = [1, 2, 3].map(|quartile| ratios[quartile * ROUNDS / 4]);
    println!("hits by {key_type} key: {median:.2}x moka's rate (quartiles {low:.2} and {high:.2})");
    Ok(())
}

/// Draws from 10,000 keys with a Zipf exponent of 0.99. A tenth or a hundredth of their weight fits.
async fn ratios() -> Result<()> {
    const KEYS: u32 = 10_000;
    const LOOKUPS: u32 = 300_000;
    let cumulative = Vec::from_iter((1..=KEYS).scan(0.0, |sum, rank| {
        *sum += f64::from(rank).powf(-0.99);
        Some(*sum)
    }));
    for (share, (name, draw)) in
        [10, 100].into_iter().flat_map(|share| WEIGHTS.map(|it| (share, it)))
    {
        let mut random = fastrand::Rng::with_seed(1);
        let weights = Vec::from_iter((0..KEYS).map(|_| draw(&mut random)));
        let limit = weights.iter().copied().map(u64::from).sum::<u64>() / share;
        let ours = Client::connect("memory://").await?.cache::<u32>("c", KEYS as usize);
        let ours = ours.keyed::<usize>().max_weight(limit, |_, weight| *weight);
        let moka = Moka::builder().max_capacity(limit).weigher(|_, weight: &u32| *weight).build();
        let (mut our_loads, mut moka_loads) = (0, 0);
        for _ in 0..LOOKUPS {
            let point = random.f64() * cumulative[cumulative.len() - 1];
            let key = cumulative.partition_point(|sum| *sum < point);
            let load = async |loads: &mut u32| {
                *loads += 1;
                weights[key]
            };
            ours.get(&key, async { anyhow::Ok(load(&mut our_loads).await) }).await?;
            moka.get_with(key, load(&mut moka_loads)).await;
            // moka exceeds its capacity until this has run.
            moka.run_pending_tasks().await;
        }
        let [ours, moka] =
            [our_loads, moka_loads].map(|it| 100.0 - f64::from(it) * 100.0 / f64::from(LOOKUPS));
        println!(
            "hit ratio with weights of {name}, room for 1/{share}: {ours:.1}%; moka {moka:.1}%"
        );
    }
    Ok(())
}
