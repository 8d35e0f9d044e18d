//! What 0.1.10 added: tuple keys, idle expiry, two ways to invalidate, a warning and a check of `doctor`.
//! It has no new options, flags, JSON keys or Cargo features.

#[cfg(feature = "cli")]
mod cli;
mod signatures;

use lockwright::TupleKey;

use super::*;

async fn connect(backend: &str) -> TestResult<Client> {
    Ok(Client::connect(format!("memory://public-api-{backend}")).await?)
}

fn load(value: u8) -> impl Future<Output = Result<u8, LockError>> {
    ready(Ok(value))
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

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn acquire_timeout_only_causes_a_warning() -> TestResult {
    use support::{logs, server::Server};

    let (server, _collecting) = (Server::start(), logs::collect());
    Client::connect(format!("{}?acquire_timeout=1", server.url())).await?;
    let is_warning = |line: &String| line.contains("Lock::timeout");
    assert!(logs::thread_lines().iter().any(is_warning));
    Ok(())
}
