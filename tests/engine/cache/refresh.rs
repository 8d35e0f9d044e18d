//! Values that are reloaded in the background.

use std::future::{Ready, pending, ready};
use std::io;
use std::time::Duration;

use client_support::caches::{
    Counter, cached, get, get_or, load_of, setup, start_refresh, timed, try_get,
};
use client_support::virtual_time::in_virtual_time;
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::{Cache, CallPath, Client, Owner};
use support::logs;
use support::proxy::Proxy;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::{HOUR, MILLI, Result, SECOND};

const MINUTE: Duration = Duration::from_secs(60);

/// Returns a cache in which the keys `0..count` have the value 1, and are due for a refresh.
async fn aged(count: usize) -> (Cache<u32>, Client, Client) {
    let (cache, client, other) = setup(count + 8).await;
    for key in 0..count {
        get_or(&cache, &key.to_string(), 1).await;
    }
    sleep(MINUTE).await;
    (cache.refresh_after(MINUTE), client, other)
}

/// Makes a lookup that has to return at once, with a load that counts and then runs `rest`.
fn hit<F>(cache: &Cache<u32>, key: &str, loads: &Counter, rest: impl FnOnce() -> F) -> u32
where
    F: Future<Output = io::Result<u32>> + Send + 'static,
{
    let load = || {
        drop(loads.load(Duration::ZERO));
        rest()
    };
    *cache.get_with(key, load).now_or_never().expect("a hit").unwrap()
}

fn failure() -> Ready<io::Result<u32>> {
    ready(Err(io::Error::other("the source is down")))
}

#[tokio::test(start_paused = true)]
async fn only_an_old_hit_of_get_with_refreshes() -> Result {
    let ((cache, ..), loads) = (aged(1).await, Counter::default());
    assert_eq!(try_get(&cache, "0", 2).await?, 1);
    assert_eq!(
        hit(&cache.clone().refresh_after(HOUR), "0", &loads, failure),
        1
    );
    assert_eq!(Owner::new().scope(get_or(&cache, "0", 3)).await, 3);
    sleep(SECOND).await;
    assert_eq!(hit(&cache, "0", &loads, || ready(Ok(4))), 1);
    sleep(MINUTE - SECOND).await;
    assert_eq!((hit(&cache, "0", &loads, failure), loads.get()), (4, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn hung_refresh_is_the_only_one_until_it_is_cancelled() {
    let ((cache, ..), loads) = (aged(1).await, Counter::default());
    let tasks = Handle::current().metrics().num_alive_tasks();
    for _ in 0..10_000 {
        assert_eq!(hit(&cache, "0", &loads, pending), 1);
        sleep(MILLI).await;
    }
    assert_eq!(loads.get(), 1);
    assert!(Handle::current().metrics().num_alive_tasks() <= tasks + 2);
    sleep(52 * SECOND).await;
    hit(&cache, "0", &loads, || ready(Ok(2)));
    sleep(SECOND).await;
    assert_eq!(cached(&cache, "0"), Some(2));
}

#[test]
fn failures_and_panics_are_logged_and_retried_after_a_pause() {
    in_virtual_time(async {
        type Load = futures_util::future::BoxFuture<'static, io::Result<u32>>;
        let cases: [(fn() -> Load, _); 3] = [
            (|| failure().boxed(), "returned an error"),
            (|| async { panic!("in the future") }.boxed(), "panicked"),
            (|| panic!("in the function"), "panicked"),
        ];
        for (load, cause) in cases {
            let ((cache, ..), loads) = (aged(1).await, Counter::default());
            let (cache, _logs) = (cache.max_age(2 * MINUTE), logs::collect());
            for _ in 0..9000 {
                assert_eq!(hit(&cache, "0", &loads, load), 1);
                sleep(MILLI).await;
            }
            assert_eq!(loads.get(), 4, "after 0, 1, 3 and 7 s");
            let mut warnings = logs::thread_lines();
            warnings.retain(|line| line.contains("refresh failed"));
            assert!(
                warnings.len() == 1 && warnings[0].contains(cause),
                "{warnings:?}"
            );
            sleep(MINUTE).await;
            assert!(cache.get_with("0", failure).await.is_err());
        }
    })
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn refreshes_are_counted() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let (cache, ..) = aged(3).await;
    assert!(!recorder.handle().render().contains("refreshes"));
    hit(&cache, "0", &Counter::default(), failure);
    get_or(&cache, "1", 2).await;
    get_or(&cache, "2", 2).await;
    cache.invalidate_locally("2");
    sleep(SECOND).await;
    let text = recorder.handle().render();
    for outcome in ["loaded", "failed", "skipped"] {
        let line =
            format!(r#"lockwright_cache_refreshes_total{{cache="c",outcome="{outcome}"}} 1"#);
        assert!(text.contains(&line), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_age_together_have_a_bounded_number_of_refreshes() {
    let ((cache, ..), loads) = (aged(10_000).await, Counter::default());
    for round in 1..=3 {
        for key in 0..10_000 {
            hit(&cache, &key.to_string(), &loads, || {
                sleep(SECOND).map(|()| Ok(2))
            });
        }
        assert_eq!(loads.get(), 32 * round);
        sleep(2 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_always_hang_leave_room_for_others() {
    let ((cache, ..), loads) = (aged(101).await, Counter::default());
    let cache = cache.max_age(HOUR);
    for _ in 0..400 {
        (0..100).for_each(|key| _ = hit(&cache, &key.to_string(), &loads, pending));
        get_or(&cache, "100", 2).await;
        sleep(SECOND).await;
    }
    assert_eq!(cached(&cache, "100"), Some(2));
}

/// A lookup must not start a second hung load while the writer waits for the refresh.
#[tokio::test(start_paused = true)]
async fn hung_source_delays_a_writer_only_once() -> Result {
    for (head_start, reads_through) in [(SECOND, false), (20 * SECOND, false), (SECOND, true)] {
        let (mut cache, _client, other) = aged(1).await;
        if reads_through {
            cache = cache.read_through_after(SECOND);
        }
        let reader = tokio::spawn(async move {
            loop {
                let cache = cache.clone();
                tokio::spawn(async move { get(&cache, "0", 1, HOUR).await });
                sleep(100 * MILLI).await;
            }
        });
        sleep(head_start).await;
        let (write, waited) = timed(other.rw_lock("c:0").write().lock()).await;
        assert!(write.is_ok() && waited <= 5, "{waited} s");
        reader.abort();
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn busy_cache_retries_a_failed_refresh() {
    let ((cache, ..), loads) = (aged(21).await, Counter::default());
    let cache = cache.refresh_after(Duration::ZERO);
    hit(&cache, "20", &loads, failure);
    for _ in 0..5 {
        for key in 0..20 {
            hit(&cache, &key.to_string(), &loads, || {
                sleep(900 * MILLI).map(|()| Ok(1))
            });
        }
        get_or(&cache, "20", 2).await;
        sleep(SECOND).await;
    }
    assert_eq!(cached(&cache, "20"), Some(2));
}

#[tokio::test(start_paused = true)]
async fn page_refreshes_its_old_keys_in_one_load() -> Result {
    let ((cache, ..), mut asked) = (aged(3).await, Vec::new());
    get_or(&cache, "5", 1).await;
    let cache = cache.keyed::<u8>();
    let load = |keys: Vec<u8>| {
        asked.push(keys.clone());
        let found = keys.into_iter().filter(|key| *key != 2).map(|key| (key, 2));
        sleep(SECOND).map(|()| anyhow::Ok(found))
    };
    let page = cache.get_many_with([0, 1, 2, 5, 6], load).await?;
    assert_eq!([0, 1, 2, 5, 6].map(|key| *page[&key]), [1, 1, 1, 1, 2]);
    assert_eq!(asked, [vec![0, 1, 2], vec![6]]);
    sleep(SECOND).await;
    let values = [0, 1, 2, 5].map(|key| cache.get_if_cached(&key).as_deref().copied());
    assert_eq!(values, [Some(2), Some(2), None, Some(1)]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn removal_or_later_load_prevails_over_a_refresh() -> Result {
    for case in 0..4 {
        let (cache, _client, other) = aged(1).await;
        get(&cache, "0", 2, 10 * SECOND).await?;
        sleep(SECOND).await;
        match case {
            0 => cache.invalidate_locally("0"),
            1 => cache.clear_locally(),
            2 => other.cache::<u32>("c", 1).clear_everywhere().await?,
            _ => assert_eq!(
                timed(get_or(&cache.clone().max_age(SECOND), "0", 3)).await,
                (3, 0)
            ),
        }
        sleep(20 * SECOND).await;
        assert_eq!(cached(&cache, "0"), (case == 3).then_some(3));
    }
    Ok(())
}

/// The load's function reads the row before the refresh has its lock.
#[tokio::test(start_paused = true)]
async fn write_before_the_refresh_has_its_lock_prevails() -> Result {
    let (cache, client, other) = aged(1).await;
    let load = || {
        assert!(client.faults().unwrap().lose_lock("c:0"));
        ready(Ok(1))
    };
    hit(&cache, "0", &Counter::default(), load);
    sleep(SECOND).await;
    assert_eq!(cached(&cache, "0"), None);
    assert!(other.rw_lock("c:0").write().try_lock().await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn refresh_does_not_reenter_the_locks_of_its_caller() -> Result {
    let (cache, client, _) = aged(1).await;
    let lock = client.lock("outer");
    let load = || {
        let lock = lock.clone();
        CallPath::current().scope(async move { lock.call(|_| load_of(2)).await })
    };
    let caller = async |_| {
        cache.get_with("0", load).await?;
        sleep(5 * SECOND).await;
        anyhow::Ok(cached(&cache, "0"))
    };
    assert_eq!(lock.call(caller).await?, Some(1));
    sleep(SECOND).await;
    assert_eq!(cached(&cache, "0"), Some(2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_cancels_a_refresh() -> Result {
    let (cache, client, other) = aged(1).await;
    let (alive, dropped) = oneshot::channel::<()>();
    let load = || pending().inspect(move |_| drop(alive));
    hit(
        &cache.read_through_after(SECOND),
        "0",
        &Counter::default(),
        load,
    );
    sleep(SECOND).await;
    assert_eq!(timed(client.close().then(|()| dropped)).await.1, 0);
    assert!(other.rw_lock("c:0").write().try_lock().await?.is_some());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lookups_during_a_reconnect_do_not_get_the_error_of_a_refresh() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(proxy.url()).await?;
    let cache = client.cache("c", 8).refresh_after(Duration::ZERO);
    cache.get("a", load_of(1)).await?;
    let fail = with_timeout("the refresh", start_refresh(&cache, "a")).await?;

    proxy.refuse(true);
    proxy.disconnect();
    eventually("the disconnect", || cached(&cache, "a").is_none()).await;
    // The same error type as that of the refresh, so that it could be shared.
    let never = oneshot::channel::<u32>().1.shared();
    let lookups = join_all((0..20).map(|_| cache.get_with("a", || never.clone())));
    let recover = async {
        drop(fail);
        proxy.refuse(false);
    };
    for result in tokio::join!(biased; lookups, recover).0 {
        assert_eq!(*result?, 1);
    }
    Ok(())
}
