//! The guide's `price` and `page` against the list of failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::Result;
use lockwright::{Client, LoadError, LockError};
use sqlx::postgres::PgPoolOptions;
use support::database::{Servers, until};
use support::failures::{Failure, Network, run_each};
use support::service::Service;
use support::time::{with_timeout, with_timeout_after};
use tokio::time::timeout;

use super::example::Shop;
use super::fleet::{AT_SELECT, Fleet, finish};

#[derive(Clone, Copy)]
enum Lookup {
    Price,
    Page,
}

impl Lookup {
    /// Looks the first price up in the victim.
    fn run(self, fleet: &Fleet) -> impl Future<Output = Result<Option<i32>>> + use<> {
        let shop = fleet.victim.shop.clone();
        finish("the lookup", async move {
            match self {
                Self::Price => shop.price(1).await,
                Self::Page => Ok(shop.page(&[1, 2]).await?[0]),
            }
        })
    }
}

/// Row of caching.md: Redis restarts without its data
/// Row of caching.md: A load or a write hangs
/// Row of caching.md: A reader crashes or loses its network
/// Row of caching.md: A load or a write fails or panics
#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn key_can_be_written_after_each_failure_of_a_lookup() {
    run_each_failure(Lookup::Price);
}

#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn key_can_be_written_after_each_failure_of_a_page() {
    run_each_failure(Lookup::Page);
}

fn run_each_failure(lookup: Lookup) {
    let postgres = Arc::new(Service::postgres());
    run_each(&Failure::ALL, async |failure| {
        let fleet = &mut Fleet::start(Servers::start_on(&postgres).await?).await?;
        match failure {
            Failure::WorkFails => connection_breaks(fleet, lookup).await?,
            Failure::WorkPanics => load_panics(fleet, lookup).await?,
            Failure::WorkHangs => database_goes_silent(fleet, lookup).await?,
            Failure::WorkOutlastsLimit => query_is_blocked(fleet, lookup).await?,
            Failure::CallerHangsUp => caller_hangs_up(fleet, lookup).await?,
            Failure::HostIsKilled => host_fails(fleet, lookup, Network::kill).await?,
            Failure::HostGoesSilent => host_fails(fleet, lookup, Network::go_silent).await?,
            Failure::RedisRestarts => redis_restarts(fleet, lookup).await?,
            Failure::DatabaseRefuses => query_is_refused(fleet, lookup).await?,
        }
        let before = fleet.stored_price().await?;
        with_timeout("the next write", fleet.survivor.write()).await?;
        assert_eq!(fleet.survivor.price().await?, before + 20);
        Ok(())
    });
}

#[track_caller]
fn assert_fails_with(result: Result<Option<i32>>, text: &str) {
    let error = format!("{:#}", result.unwrap_err());
    assert!(error.contains(text), "{error}");
}

/// Changes the price to 7 without its lock, so that only a new load returns that.
async fn change_unnoticed(fleet: &Fleet) -> Result<()> {
    Ok(fleet
        .servers
        .database
        .batch_execute("UPDATE example_price SET cents = 7")
        .await?)
}

async fn connection_breaks(fleet: &Fleet, lookup: Lookup) -> Result<()> {
    let caller = fleet.block(AT_SELECT, lookup.run(fleet)).await?;
    fleet.servers.network.kill();
    assert!(caller.await?.is_err());
    fleet.unblock().await?;
    fleet.servers.network.heal();
    assert_eq!(lookup.run(fleet).await?, Some(100));
    Ok(())
}

/// The pool's hook is the only place where a test can make a load panic.
async fn load_panics(fleet: &mut Fleet, lookup: Lookup) -> Result<()> {
    let has_panicked = AtomicBool::new(false);
    let options = PgPoolOptions::new().after_connect(move |_, _| {
        assert!(has_panicked.swap(true, SeqCst), "the load has panicked");
        Box::pin(async { Ok(()) })
    });
    let pool = options.connect_lazy(&fleet.servers.database_url)?;
    fleet.victim.shop = Shop::new(&fleet.victim.client, pool);
    assert!(tokio::spawn(lookup.run(fleet)).await.unwrap_err().is_panic());
    change_unnoticed(fleet).await?;
    assert_eq!(lookup.run(fleet).await?, Some(7));
    Ok(())
}

async fn database_goes_silent(fleet: &Fleet, lookup: Lookup) -> Result<()> {
    let started = Instant::now();
    let caller = fleet.block(AT_SELECT, lookup.run(fleet)).await?;
    fleet.servers.network.go_silent();
    fleet.unblock().await?;
    finish("the write", fleet.survivor.write()).await?;
    assert!(started.elapsed().as_secs() >= 6, "the write did not wait");
    assert_fails_with(caller.await?, "deadline has elapsed");
    Ok(())
}

async fn query_is_blocked(fleet: &Fleet, lookup: Lookup) -> Result<()> {
    let caller = fleet.block(AT_SELECT, lookup.run(fleet)).await?;
    assert_fails_with(caller.await?, "deadline has elapsed");
    fleet.unblock().await?;
    assert_eq!(lookup.run(fleet).await?, Some(100));
    Ok(())
}

async fn caller_hangs_up(fleet: &Fleet, lookup: Lookup) -> Result<()> {
    let caller = fleet.block(AT_SELECT, lookup.run(fleet)).await?;
    caller.abort();
    assert!(caller.await.is_err_and(|error| error.is_cancelled()));
    fleet.unblock().await?;
    // With both connections taken, the first load has ended, and no other can run.
    let pool = &fleet.victim.pool;
    let _connections = (pool.acquire().await?, pool.acquire().await?);
    assert_eq!(lookup.run(fleet).await?, Some(100));
    Ok(())
}

async fn host_fails(fleet: &mut Fleet, lookup: Lookup, fail: fn(&Network)) -> Result<()> {
    fleet.route_locks("").await?;
    let started = Instant::now();
    assert_eq!(lookup.run(fleet).await?, Some(100));
    fail(&fleet.servers.network);
    assert_eq!(fleet.survivor.price().await?, 100);
    // After a slow renewal, a cache has the client's lease instead of its own.
    with_timeout_after("the write", Duration::from_secs(30), fleet.survivor.write()).await?;
    assert!(started.elapsed().as_secs() >= 4, "the write did not wait");
    let hit = timeout(Duration::from_millis(200), lookup.run(fleet)).await;
    assert!(!matches!(hit, Ok(Ok(_))), "served {hit:?} after the write");
    Ok(())
}

async fn redis_restarts(fleet: &mut Fleet, lookup: Lookup) -> Result<()> {
    assert_eq!(lookup.run(fleet).await?, Some(100));
    change_unnoticed(fleet).await?;
    assert_eq!(lookup.run(fleet).await?, Some(100));
    fleet.servers.redis.restart();
    until("a reload", async || Ok(lookup.run(fleet).await? == Some(7))).await
}

async fn query_is_refused(fleet: &Fleet, lookup: Lookup) -> Result<()> {
    fleet
        .servers
        .database
        .batch_execute("ALTER TABLE example_price RENAME TO away")
        .await?;
    assert_fails_with(lookup.run(fleet).await, "does not exist");
    fleet
        .servers
        .database
        .batch_execute("ALTER TABLE away RENAME TO example_price")
        .await?;
    assert_eq!(lookup.run(fleet).await?, Some(100));
    Ok(())
}

/// The guide's figure, in virtual time.
#[tokio::test(start_paused = true)]
async fn dead_reader_delays_a_write_for_about_six_seconds() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (reader, writer) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let prices = reader.cache::<i32>("prices", 1);
    prices.get_with("1", || async { anyhow::Ok(100) }).await?;
    reader.faults()?.start_outage();

    let started = tokio::time::Instant::now();
    writer.cache::<i32>("prices", 1).invalidate_everywhere("1").await?;
    let waited = started.elapsed();
    assert!((4..=7).contains(&waited.as_secs()), "{waited:?}");
    Ok(())
}

/// Row of caching.md: Redis is down
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn outage_fails_writes_and_lookups_unless_they_read_through() -> Result<()> {
    let mut fleet = Fleet::<Shop>::start(Servers::start().await?).await?;
    assert_eq!(fleet.survivor.price().await?, 100);
    let started = Instant::now();
    fleet.servers.redis.kill();

    // Hits continue until the client has seen its connection close.
    let lookups = async {
        while started.elapsed().as_secs() < 20 {
            fleet.survivor.price().await?;
            tokio::task::yield_now().await;
        }
        anyhow::Ok(())
    };
    let (lookups, write) = tokio::join!(lookups, finish("the write", fleet.victim.write()));
    let error: LoadError<anyhow::Error> = lookups.unwrap_err().downcast()?;
    assert!(
        matches!(error, LoadError::Lock(LockError::Unavailable(_))),
        "{error}"
    );
    let error = write.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Unavailable(_)), "{error}");
    assert!(started.elapsed().as_secs() >= 10, "the calls did not wait");
    assert_eq!(fleet.read_through().await?, 100);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn page_in_a_spawned_task_keeps_the_order_of_its_ids() -> Result<()> {
    let fleet = Fleet::<Shop>::start(Servers::start().await?).await?;
    let shop = fleet.survivor.shop.clone();
    let page = tokio::spawn(async move { shop.page(&[2, 9, 1, 2]).await });
    assert_eq!(page.await??, [Some(250), None, Some(100), Some(250)]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn load_within_a_call_is_cancelled_with_it() -> Result<()> {
    let fleet = Fleet::<Shop>::start(Servers::start().await?).await?;
    let (report, lookup) = (
        fleet.victim.client.lock("report"),
        Lookup::Price.run(&fleet),
    );
    let caller = fleet.block(AT_SELECT, async move { report.call(|_| lookup).await }).await?;
    caller.abort();
    // A load that continued would keep the key's read lock, and then its value.
    let key = fleet.survivor.client.lock("prices:1");
    assert!(caller.await.is_err_and(|error| error.is_cancelled()));
    fleet.unblock().await?;
    until("the release", async || Ok(!key.is_locked().await?)).await
}
