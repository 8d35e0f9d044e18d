//! The surprises that the guides warn of, and their remedies.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Ok, Result, ensure};
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, stream};
use lockwright::{Client, LoadError, Lock, LockError};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

tokio::task_local! {
    static TENANT: u32;
}

#[tokio::test]
async fn loads_and_writes_lack_task_local_values() -> Result<()> {
    let cache = Client::connect("memory://").await?.cache::<bool>("tenants", 1);
    let has_tenant = || async { Ok(TENANT.try_with(|_| ()).is_ok()) };
    let handler = async {
        assert!(has_tenant().await?);
        assert!(!*cache.get_with("a", has_tenant).await?);
        assert!(!cache.write("a").call_to_completion(|_| has_tenant()).await?);
        Ok(())
    };
    TENANT.scope(7, handler).await
}

/// Like each of actix-web's workers, the caller has a single-threaded runtime of its own.
#[test]
fn loads_and_writes_run_on_the_runtime_that_connected() -> Result<()> {
    let runtime = Runtime::new()?;
    let client = runtime.block_on(async { Client::connect("memory://").await })?;
    let (cache, expected) = (client.cache("runtimes", 1), runtime.handle().id());
    let current = || async { Ok(Handle::current().id()) };
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        assert_eq!(*cache.get_with("a", current).await?, expected);
        let write = cache.write("a").call_to_completion(|_| current());
        assert_eq!(write.await?, expected);
        Ok(())
    })
}

#[tokio::test(start_paused = true)]
async fn finished_write_is_interrupted_within_the_handoff_lease() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (reader, writer) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let prices = reader.cache::<u32>("prices", 1);
    prices.get_with("boots", || async { Ok(80) }).await?;

    let (faults, started) = (writer.faults()?, Instant::now());
    let write = writer.cache::<u32>("prices", 1).write("boots");
    let work = async move |_| {
        faults.start_outage();
        Ok(())
    };
    let error = write.call_to_completion(work).await.unwrap_err();
    let error = error.downcast::<LockError>()?;
    assert!(matches!(error, LockError::Interrupted { .. }), "{error}");
    let elapsed = started.elapsed();
    assert!(elapsed < Duration::from_millis(5500), "{elapsed:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn first_deployment_of_a_cache_is_stale_until_it_is_cleared() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (service, operator) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let prices = service.cache::<u32>("prices", 1);
    let get = async |row: u32| Ok(*prices.get_with("boots", || async move { Ok(row) }).await?);
    assert_eq!(get(80).await?, 80);
    // An old process changes the row without the lock.
    sleep(290 * SECOND).await;
    assert_eq!(get(95).await?, 80);
    operator.cache::<u32>("prices", 1).clear_everywhere().await?;
    assert_eq!(get(95).await?, 95);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn old_process_misses_a_write_that_locks_only_the_tag() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (old, new) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let prices = old.cache::<u32>("prices", 1);
    let get = async |row: u32| Ok(*prices.get_with("boots", || async move { Ok(row) }).await?);
    let tag = new.cache::<()>("shops", 1).write("7");
    let key = new.cache::<u32>("prices", 1).write("boots");
    assert_eq!(get(80).await?, 80);
    tag.call_to_completion(async |_| Ok(())).await?;
    assert_eq!(get(95).await?, 80);
    Lock::all([tag, key]).call_to_completion(async |_| Ok(())).await?;
    assert_eq!(get(95).await?, 95);
    Ok(())
}

#[tokio::test]
async fn name_and_key_have_at_most_512_bytes() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let cache = client.cache::<u32>("search", 2).read_through_after(SECOND);
    let longest = "x".repeat(512 - "search:".len());
    cache.get_with(&longest, || async { Ok(1) }).await?;
    let too_long = cache.get_with(&(longest + "x"), || async { Ok(1) }).await;
    assert!(matches!(
        too_long,
        Err(LoadError::Lock(LockError::Refused(_)))
    ));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn large_value_evicts_the_others_unless_the_weigher_refuses_it() -> Result<()> {
    let client = Client::connect("memory://").await?;
    for (weight_of_large, remaining) in [(995, 1), (u32::MAX, 90)] {
        let cache = client.cache::<u32>("pages", 1000).keyed::<u32>();
        let cache = cache.max_weight(1000, |_, weight| *weight);
        for key in 0..90 {
            cache.get_with(&key, || async { Ok(10) }).await?;
        }
        cache.get_with(&90, || async move { Ok(weight_of_large) }).await?;
        assert_eq!(cache.entry_count(), remaining);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn refresh_of_over_a_minute_needs_a_longer_lease() -> Result<()> {
    for (lease, is_refreshed) in [(30 * SECOND, false), (80 * SECOND, true)] {
        let cache = Client::connect("memory://").await?.cache::<u32>("reports", 1);
        let cache = cache.lease(lease).refresh_after(SECOND);
        cache.get_with("sales", || async { Ok(1) }).await?;
        sleep(2 * SECOND).await;
        let slow_load = || async {
            sleep(70 * SECOND).await;
            Ok(2)
        };
        cache.get_with("sales", slow_load).await?;
        sleep(75 * SECOND).await;
        let value = *cache.get_with("sales", slow_load).await?;
        assert_eq!(value == 2, is_refreshed);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_a_refresh_for_about_five_seconds() -> Result<()> {
    let cache = Client::connect("memory://")
        .await?
        .cache::<u32>("prices", 1)
        .refresh_after(SECOND);
    cache.get_with("boots", || async { Ok(80) }).await?;
    sleep(2 * SECOND).await;
    cache.get_with("boots", std::future::pending::<Result<u32>>).await?;
    sleep(SECOND / 10).await;
    let started = Instant::now();
    cache.write("boots").call_to_completion(async |_| Ok(())).await?;
    assert!(
        (4..=6).contains(&started.elapsed().as_secs()),
        "{:?}",
        started.elapsed()
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn resumed_lock_outlasts_the_caller_of_its_job() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let (lock, finished) = (client.lock("export:7"), Arc::new(AtomicU32::new(0)));
    let handle = lock.lock().await?.detach(60 * SECOND).await?;
    let counter = finished.clone();
    let job = async move |_| {
        sleep(2 * SECOND).await;
        Ok(counter.fetch_add(1, SeqCst))
    };
    let work = client.resume(&handle).await?.call_to_completion(job);
    assert!(tokio::time::timeout(SECOND, work).await.is_err());
    let _next = lock.lock().await?;
    assert_eq!(finished.load(SeqCst), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn forgotten_guard_outlasts_its_lease_but_not_max_hold_or_keep_for() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (holder, waiter) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let ttl = 2 * SECOND;
    let _renewed = holder.lock("lease").lease(ttl).await?;
    let _limited = holder.lock("max_hold").max_hold(ttl).await?;
    holder.lock("keep_for").await?.keep_for(ttl).await?;
    let _hung_write = tokio::spawn(
        holder
            .lock("write")
            .lease(ttl)
            .max_hold(ttl)
            .call_to_completion(|_| std::future::pending::<Result<()>>()),
    );

    let free_after = async |delay| {
        sleep(delay).await;
        let mut free = Vec::new();
        for name in ["lease", "max_hold", "keep_for", "write"] {
            free.extend(waiter.lock(name).try_lock().await?.map(|_| name));
        }
        Ok(free)
    };
    assert_eq!(free_after(ttl / 2).await?, [""; 0]);
    assert_eq!(free_after(ttl).await?, ["max_hold", "keep_for", "write"]);
    assert!(!free_after(100 * ttl).await?.contains(&"lease"));
    Ok(())
}

/// Each `#[tokio::test]` builds a runtime like these.
#[test]
fn shared_client_closes_with_the_runtime_of_the_first_test() -> Result<()> {
    let connect = || Client::connect("memory://").lazy();
    assert!(connect().is_err(), "`lazy` needs a runtime");

    let shared = OnceLock::new();
    let test = || {
        let body = async {
            let client = shared.get_or_init(|| connect().unwrap());
            client.lock("seat").await.map(drop)
        };
        Ok(Builder::new_current_thread().enable_all().build()?.block_on(body))
    };
    assert_eq!(
        [test()?.err(), test()?.err()],
        [None, Some(LockError::Closed)]
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_that_writes_its_own_key_is_told_to_write_after_the_lookup() -> Result<()> {
    let profiles = Client::connect("memory://").await?.cache::<()>("profiles", 1);
    let create = || profiles.write("anna").call_to_completion(async |_| Ok(()));
    let error = profiles.get_with("anna", create).await.unwrap_err();
    let message = format!("{:#}", anyhow::Error::from(error));
    assert!(
        message.contains("load, write after the lookup"),
        "{message}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn missing_row_is_created_once_between_two_lookups() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let hosts = [Client::connect(&url).await?, Client::connect(&url).await?];
    let caches = hosts.map(|host| host.cache::<Option<u32>>("profiles", 1));
    let rows = Arc::new(AtomicU32::new(0));
    let select = || {
        let rows = rows.clone();
        async move { Ok(Some(rows.load(SeqCst)).filter(|count| *count > 0)) }
    };
    let insert_if_absent = |_| {
        let rows = rows.clone();
        async move {
            if rows.load(SeqCst) == 0 {
                sleep(SECOND / 100).await;
                rows.fetch_add(1, SeqCst);
            }
            Ok(())
        }
    };
    let get_or_create = async |request: usize| {
        let profiles = &caches[request % 2];
        if profiles.get_with("anna", select).await?.is_none() {
            profiles.write("anna").call_to_completion(insert_if_absent).await?;
        }
        Ok(*profiles.get_with("anna", select).await?)
    };
    assert_eq!(
        try_join_all((0..20).map(get_or_create)).await?,
        [Some(1); 20]
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn longer_period_skips_a_run_unless_the_job_is_renamed() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let runs = async |name: &str, hour: u32| {
        let slot = UNIX_EPOCH + hour * 3600 * SECOND;
        Ok(client.lock(name).call_once(slot, async |_| Ok(())).await?.is_some())
    };
    assert!(runs("sync", 24 + 14).await?);
    // The daily tick at 23:00 has the slot at which its day began.
    assert!(!runs("sync", 24).await?);
    assert!(runs("sync-daily", 24).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn every_host_repeats_a_job_that_reaches_its_limit_unless_that_is_recorded() -> Result<()> {
    for (is_recorded, expected) in [(false, 3), (true, 1)] {
        let url = format!("memory://{}", fastrand::u64(..));
        let starts = Arc::new(AtomicU32::new(0));
        let host = async || {
            let (lock, starts) = (Client::connect(&url).await?.lock("sync"), starts.clone());
            let job = async move |_| {
                starts.fetch_add(1, SeqCst);
                let outcome = timeout(8 * SECOND, pending::<()>()).await;
                if is_recorded { Ok(()) } else { Ok(outcome?) }
            };
            lock.call_to_completion(|_| lock.call_once(UNIX_EPOCH + SECOND, job)).await
        };
        join_all([host(), host(), host()]).await;
        assert_eq!(starts.load(SeqCst), expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn streamed_body_is_locked_only_by_a_guard_within_it() -> Result<()> {
    let file = Client::connect("memory://").await?.rw_lock("file");
    let mut body = file.read().call(async |_| Ok(stream::iter(0..3))).await?;
    assert!(file.write().try_lock().await?.is_some());
    assert_eq!(body.next().await, Some(0));

    let guard = file.read().max_hold(60 * SECOND).await?;
    let mut body = stream::iter(0..3).map(move |chunk| {
        ensure!(guard.is_held(), "the lock is lost");
        Ok(chunk)
    });
    assert_eq!(body.next().await.transpose()?, Some(0));
    assert!(file.write().try_lock_for(50 * SECOND).await?.is_none());
    // The download has stalled.
    assert!(file.write().try_lock_for(20 * SECOND).await?.is_some());
    assert!(body.next().await.transpose().is_err());
    Ok(())
}

/// Renames a row from slug 0 to 1 and then to 2, and returns whether slug 1 still finds it.
async fn is_stale_after_two_renames(locks_the_row: bool) -> Result<bool> {
    let url = format!("memory://{}", fastrand::u64(..));
    let slug = Arc::new(AtomicU32::new(0));
    let rename = async |new: u32, delay: Duration| {
        let (client, slug) = (Client::connect(&url).await?, slug.clone());
        let posts = client.cache::<bool>("posts", 10).keyed::<u32>();
        let write = async move {
            let old = slug.load(SeqCst);
            sleep(delay).await;
            let update = async move |_| {
                slug.store(new, SeqCst);
                Ok(())
            };
            posts.write_all([old, new]).call_to_completion(update).await
        };
        match locks_the_row {
            true => client.lock("post:7").call_to_completion(|_| write).await,
            false => write.await,
        }
    };
    let posts = Client::connect(&url).await?.cache::<bool>("posts", 10).keyed::<u32>();
    let is_found = async || {
        let slug = slug.clone();
        Ok(*posts.get_with(&1, || async move { Ok(slug.load(SeqCst) == 1) }).await?)
    };
    let second = async {
        sleep(SECOND).await;
        rename(2, 4 * SECOND).await
    };
    let between = async {
        sleep(4 * SECOND).await;
        assert!(is_found().await?);
        Ok(())
    };
    tokio::try_join!(rename(1, 2 * SECOND), second, between)?;
    is_found().await
}

#[tokio::test(start_paused = true)]
async fn key_that_can_change_must_be_read_under_a_lock() -> Result<()> {
    assert!(is_stale_after_two_renames(false).await?);
    assert!(!is_stale_after_two_renames(true).await?);
    Ok(())
}
