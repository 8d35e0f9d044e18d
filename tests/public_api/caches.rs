//! `Cache`, `KeyedCache` and `Cached`: lookups, invalidation, keys, and limits on age and weight.

use lockwright::{LoadError, TupleKey};

use super::*;

pub async fn check(target: &Target, a: &Client, b: &Client) -> TestResult {
    if !target.is(&["redisson"]) {
        step(keyed_cache(a, b)).await?;
        step(shared_loads(a, b)).await?;
        step(batches(a, b)).await?;
    }
    Ok(())
}

async fn keyed_cache(a: &Client, b: &Client) -> TestResult {
    let cache = a.cache("users", 10);
    let get = |value: u8| cache.get("ann", ready(TestResult::Ok(value)));
    assert_eq!((*get(1).await?, *get(2).await?), (1, 1));
    let write = b.cache::<u8>("users", 10).write("ann").await?;
    assert_eq!(write.name(), "users:ann");
    write.unlock().await?;
    assert_eq!(*get(3).await?, 3);
    Ok(())
}

async fn shared_loads(a: &Client, b: &Client) -> TestResult {
    let cache = a.cache("items", 10);
    let get = |value: u8| cache.get_with("pen", move || ready(Ok::<_, String>(value)));
    let failed = cache.get_with("pen", || ready(Err("down"))).await;
    assert_eq!(failed, Err(LoadError::Load(Arc::new("down"))));
    assert_eq!((*get(1).await?, *get(2).await?), (1, 1));
    assert_eq!(cache.entry_count(), 1);

    let write = b.cache::<u8>("items", 10).write_all(["ink", "pen"]);
    let written =
        write.call_to_completion(|held| ready(TestResult::Ok(held.token_of("items:pen"))));
    assert!(written.await?.is_some());
    assert_eq!(*get(3).await?, 3);
    cache.invalidate_locally("pen");
    assert_eq!(*get(4).await?, 4);
    cache.clear_locally();
    assert_eq!(cache.entry_count(), 0);

    let single = a.rw_lock("single").cached();
    let get = |value: u8| single.get_with(move || ready(Ok::<_, String>(value)));
    assert_eq!((*get(1).await?, *get(2).await?), (1, 1));
    single.invalidate_locally();
    assert_eq!(*get(3).await?, 3);
    Ok(())
}

async fn batches(a: &Client, b: &Client) -> TestResult {
    let cache = a.cache::<u8>("pages", 10);
    let get = |value: u8| {
        cache.get_many_with(["pen", "absent"], move |keys: Vec<String>| {
            let present = keys.into_iter().filter(|key| key == "pen");
            ready(Ok::<_, String>(present.map(move |key| (key, value))))
        })
    };
    assert_eq!(cache.get_if_cached("pen"), None);
    for value in [1, 2] {
        assert_eq!(
            Vec::from_iter(get(value).await?),
            [("pen".to_owned(), Arc::new(1))]
        );
    }
    assert_eq!(cache.get_if_cached("pen"), Some(Arc::new(1)));
    b.cache::<u8>("pages", 10).clear_everywhere().await?;
    assert_eq!(cache.get_if_cached("pen"), None);
    assert_eq!(*get(3).await?["pen"], 3);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalidation_reaches_other_clients() -> TestResult {
    let (reader, writer) = (connect("everywhere").await?, connect("everywhere").await?);
    let (cache, theirs) = (reader.cache("users", 8), writer.cache::<u8>("users", 8));
    for key in ["7", "8", "9"] {
        cache.get(key, load(1)).await?;
    }
    theirs.invalidate_everywhere("7").await?;
    theirs.clone().keyed::<u64>().invalidate_everywhere(&8).await?;
    let values = ["7", "8", "9"].map(|key| cache.get_if_cached(key));
    assert_eq!(values, [None, None, Some(Arc::new(1))]);

    let within_a_write = theirs.write("9").call_to_completion({
        let theirs = theirs.clone();
        move |_| theirs.invalidate_everywhere("9")
    });
    timeout(LONG, within_a_write).await??;
    let within_a_load = async { cache.invalidate_everywhere("9").await.map(|()| 2) };
    assert_eq!(
        cache.get("9", within_a_load).await,
        Err(LockError::Deadlock)
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn single_value_has_a_write_lock_with_its_lease() -> TestResult {
    let (reader, writer) = (connect("single").await?, connect("single").await?);
    let write = writer.rw_lock("settings").cached::<u8>().lease(LEASE).write();
    let guard = write.lock().await?;
    assert_eq!(guard.name(), "settings");
    assert!((LEASE / 2..=LEASE).contains(&guard.remaining()));
    guard.unlock().await?;

    let cached = reader.rw_lock("settings").cached();
    cached.get(load(1)).await?;
    write.await?.unlock().await?;
    assert_eq!(*cached.get(load(2)).await?, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_may_block_a_writer_for_most_of_a_lease() -> TestResult {
    let reader = connect_as("slow", "reader").await?.cache::<u8>("reports", 1);
    let writer = connect_as("slow", "writer").await?.cache::<u8>("reports", 1);
    let load = async {
        sleep(Duration::from_secs(25)).await;
        Ok::<_, LockError>(1)
    };
    let write = async {
        sleep(SHORT).await;
        writer.write("daily").await?.unlock().await
    };
    let (value, ()) = tokio::try_join!(reader.get("daily", load), write)?;
    assert_eq!((*value, reader.get_if_cached("daily")), (1, None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lookup_within_an_awaited_lock_waits_for_a_slow_write() -> TestResult {
    let (runner, writer) = (
        connect_as("jobs", "runner").await?,
        connect_as("jobs", "writer").await?,
    );
    let cache = runner.cache::<u8>("prices", 1);
    let guard = writer.cache::<u8>("prices", 1).write("ink").await?;
    tokio::spawn(guard.run(sleep(Duration::from_secs(60))));
    let job = || {
        runner
            .fair_lock("jobs")
            .call(|_| cache.get("ink", ready(Ok::<_, LockError>(1))))
    };
    assert_eq!(tokio::try_join!(job(), job())?, (Arc::new(1), Arc::new(1)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn inspect_does_not_list_the_messages_of_caches() -> TestResult {
    let (reader, writer) = (connect("messages").await?, connect("messages").await?);
    let write = writer.cache::<u8>("reports", 1).write("daily").label("writer");
    let mut labels = HashSet::new();
    let slow_load = async {
        tokio::spawn(write.lock());
        for _ in 0..50 {
            sleep(SHORT).await;
            let lock = writer.inspect("reports:daily").await?.remove(0);
            labels.extend(lock.waiters.into_iter().map(|it| it.label));
        }
        load(1).await
    };
    reader.cache("reports", 1).get("daily", slow_load).await?;
    assert_eq!(labels, HashSet::from([Some("writer".to_owned())]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn typed_key_has_the_lock_of_its_text() -> TestResult {
    let (reader, writer) = (connect("typed").await?, connect("typed").await?);
    let untyped = reader.cache::<u8>("users", 8);
    let cache = untyped.clone().keyed::<u64>();
    assert_eq!(*cache.get_with(&7, || load(1)).await?, 1);
    assert_eq!(untyped.get_if_cached("7"), Some(Arc::new(1)));

    let only_even = |keys: Vec<u64>| {
        let found = keys.into_iter().filter(|key| key.is_multiple_of(2));
        ready(Ok::<_, LockError>(found.map(|key| (key, 2))))
    };
    let found = cache.get_many_with([7, 8, 9], only_even).await?;
    assert_eq!(found, HashMap::from([(7, Arc::new(1)), (8, Arc::new(2))]));

    writer.rw_lock("users:7").write().await?.unlock().await?;
    assert_eq!(*cache.get(&7, load(3)).await?, 3);
    let theirs = writer.cache::<u8>("users", 8).keyed::<u64>();
    assert_eq!(theirs.write(&7).await?.name(), "users:7");
    theirs.write_all([8]).await?.unlock().await?;
    assert_eq!([7, 8].map(|key| cache.get_if_cached(&key)), [None, None]);
    Ok(())
}

/// The text is part of a lock's name, which all releases must agree on.
#[test]
fn tuple_key_keeps_its_text() {
    assert_eq!(TupleKey(("shop", 7)).to_string(), "shop:7");
    assert_eq!(TupleKey((1, -2, 'c')).to_string(), "1:-2:c");
    assert_eq!(TupleKey(("", "", "", "")).to_string(), ":::");
    assert_eq!(TupleKey(("a:b", r"c\d")).to_string(), r"a\:b:c\\d");
    assert_eq!(TupleKey((r"\:", "::")).to_string(), r"\\\::\:\:");
    assert_eq!(TupleKey(("ü /*", "{%}")).to_string(), "ü /*:{%}");
    assert_eq!(TupleKey((TupleKey((1, 2)), 3)).to_string(), r"1\:2:3");
}

#[tokio::test(start_paused = true)]
async fn tuple_key_has_the_lock_of_its_text() -> TestResult {
    let (reader, writer) = (connect("tuples").await?, connect("tuples").await?);
    let (cache, key) = (reader.cache("prices", 8).keyed(), TupleKey(("shop:eu", 7)));
    cache.get(&key, load(1)).await?;
    writer.rw_lock(r"prices:shop\:eu:7").write().await?.unlock().await?;
    assert_eq!(*cache.get(&key, load(2)).await?, 2);
    assert_eq!(cache.write(&key).await?.name(), r"prices:shop\:eu:7");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn caches_expire_and_read_through() -> TestResult {
    let client = Client::connect("memory://").await?;
    let cache = client.cache("c", 8).max_age(LONG).read_through_after(SHORT);
    let single = client.rw_lock("c:a").cached();
    let single = single.max_age(LONG).read_through_after(SHORT);
    let get = async |value: u8| {
        let load = || ready(Ok::<_, String>(value));
        TestResult::Ok([
            *cache.get_with("a", load).await?,
            *single.get_with(load).await?,
        ])
    };
    assert_eq!([get(1).await?, get(2).await?], [[1, 1], [1, 1]]);
    sleep(LONG + SHORT).await;
    assert_eq!(get(3).await?, [3, 3]);

    client.faults()?.start_outage();
    sleep(LONG + SHORT).await;
    assert_eq!([get(4).await?, get(5).await?], [[4, 4], [5, 5]]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn shorter_max_age_leaves_the_value_to_other_handles() -> TestResult {
    let cache = connect("ages").await?.cache::<u8>("prices", 1);
    let strict = cache.clone().max_age(SHORT);
    cache.get("ink", load(1)).await?;
    sleep(2 * SHORT).await;
    assert!(strict.get("ink", ready(TestResult::<u8>::Err("down".into()))).await.is_err());
    assert_eq!(cache.get_if_cached("ink"), Some(Arc::new(1)));
    assert_eq!(*strict.get("ink", load(2)).await?, 2);
    assert_eq!(cache.get_if_cached("ink"), Some(Arc::new(2)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn old_hit_is_returned_and_then_refreshed() -> TestResult {
    let client = connect("refreshed").await?;
    let cache = client.cache::<u8>("prices", 1).refresh_after(LONG);
    let cached = client.rw_lock("settings").cached::<u8>().refresh_after(LONG);
    for (pause, loaded, expected) in [(SHORT, 1, 1), (SHORT, 2, 1), (LONG, 3, 1), (SHORT, 4, 3)] {
        sleep(pause).await;
        assert_eq!(*cache.get_with("ink", || load(loaded)).await?, expected);
        assert_eq!(*cached.get_with(|| load(loaded)).await?, expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn loaded_after_only_tightens() -> TestResult {
    let client = connect("bounded").await?;
    let cache = client.cache::<u8>("prices", 1);
    let cached = client.rw_lock("settings").cached::<u8>();
    let early = tokio::time::Instant::now();
    sleep(SHORT).await;
    tokio::try_join!(cache.get("ink", load(1)), cached.get(load(1)))?;
    sleep(SHORT).await;
    let late = tokio::time::Instant::now();
    sleep(SHORT).await;

    assert_eq!(
        *cache.clone().loaded_after(early).get("ink", load(2)).await?,
        1
    );
    let strict = cache.loaded_after(late).loaded_after(early).max_age(LONG);
    assert_eq!(*strict.get("ink", load(2)).await?, 2);
    assert_eq!(*cached.loaded_after(late).get(load(2)).await?, 2);
    Ok(())
}

/// An expiry can be late by half of the limit plus a second.
#[tokio::test(start_paused = true)]
async fn shortest_idle_limit_applies_to_all_clones() -> TestResult {
    let client = connect("idle").await?;
    let cache = client.cache("pages", 8);
    drop(cache.clone().keyed::<u64>().max_idle(LONG));
    drop(cache.clone().max_idle(100 * LONG));
    for key in ["used", "idle"] {
        cache.get(key, load(1)).await?;
    }
    for _ in 0..2 {
        sleep(LONG - SHORT).await;
        assert_eq!(cache.get_if_cached("used"), Some(Arc::new(1)));
    }
    assert_eq!(cache.entry_count(), 1);

    sleep(LONG + LONG / 2 + Duration::from_secs(1) + SHORT).await;
    assert_eq!(cache.entry_count(), 0);
    assert!(client.inspect("pages:*").await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn weight_stays_within_its_limit() -> TestResult {
    let plain = connect("weighed").await?.cache::<u8>("pages", 100);
    let cache = plain.max_weight(100, |key, value| key.len() as u32 + u32::from(*value));
    cache.get("home", load(26)).await?;
    assert_eq!(cache.weighted_size(), 30);
    assert_eq!(*cache.get("large", load(200)).await?, 200);
    assert_eq!(cache.get_if_cached("large"), None);
    for key in 0..10 {
        cache.get(&key.to_string(), load(29)).await?;
        assert!((30..=100).contains(&cache.weighted_size()));
    }
    Ok(())
}
