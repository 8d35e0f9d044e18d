//! The guide's `raise_price` against the list of failures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::LockError;
use support::database::{Servers, connect, until};
use support::failover::{Failover, Route};
use support::failures::{Failure, Network, run_each};
use support::service::Service;
use support::time::with_timeout;
use tokio::time::{self, error::Elapsed, sleep};

use super::example::{POOL_SIZE, SCHEMA};
use super::fleet::{AFTER_UPDATE, AT_COMMIT, Fleet, Host, finish};

/// Row of caching.md: A commit times out or loses its connection
/// Row of caching.md: Redis restarts without its data
/// Row of caching.md: A writer crashes or loses its network
/// Row of caching.md: A load or a write hangs
/// Row of caching.md: A load or a write fails or panics
#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn next_write_succeeds_and_is_seen_after_each_failure() {
    let postgres = Arc::new(Service::postgres());
    run_each(&Failure::ALL, async |failure| {
        let fleet = &mut Fleet::start(Servers::start_on(&postgres).await?).await?;
        assert_eq!(fleet.survivor.price().await?, 100);
        match failure {
            Failure::WorkFails => connection_breaks_during_commit(fleet).await?,
            Failure::WorkPanics => write_panics(fleet).await?,
            Failure::WorkHangs => database_goes_silent(fleet).await?,
            Failure::WorkOutlastsLimit => commit_is_late(fleet).await?,
            Failure::CallerHangsUp => caller_hangs_up(fleet).await?,
            Failure::HostIsKilled => host_fails(fleet, Network::kill).await?,
            Failure::HostGoesSilent => host_fails(fleet, Network::go_silent).await?,
            Failure::RedisRestarts => redis_restarts(fleet).await?,
            Failure::DatabaseRefuses => second_statement_is_refused(fleet).await?,
        }
        let before = fleet.stored_price().await?;
        with_timeout("the next write", fleet.survivor.shop.raise_price(1, 1)).await?;
        assert_eq!(fleet.survivor.price().await?, before + 1);
        Ok(())
    });
}

async fn assert_rolled_back(fleet: &Fleet) -> Result<()> {
    assert_eq!(fleet.stored_price().await?, 100);
    assert_eq!(
        with_timeout("the release", fleet.survivor.price()).await?,
        100
    );
    Ok(())
}

async fn assert_stale_once_committed(fleet: &Fleet) -> Result<()> {
    assert_eq!(fleet.survivor.price().await?, 100);
    fleet.unblock().await?;
    assert_eq!(fleet.stored_price().await?, 120);
    assert_eq!(fleet.survivor.price().await?, 100);
    Ok(())
}

async fn connection_breaks_during_commit(fleet: &Fleet) -> Result<()> {
    let write = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    fleet.servers.network.kill();
    assert!(finish("the write", write).await?.is_err());
    assert_stale_once_committed(fleet).await
}

async fn commit_is_late(fleet: &Fleet) -> Result<()> {
    let write = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    assert!(finish("the write", write).await?.unwrap_err().is::<Elapsed>());
    assert_stale_once_committed(fleet).await
}

/// Nothing can make `raise_price` panic, so this is a write of the same form, on the same pool.
async fn write_panics(fleet: &Fleet) -> Result<()> {
    let pool = fleet.victim.pool.clone();
    let work = async move |_| {
        let mut connection = pool.get().await?;
        let transaction = connection.transaction().await?;
        transaction.batch_execute("UPDATE example_price SET cents = 0").await?;
        Failure::WorkPanics.strike_work(Duration::ZERO).await
    };
    let key = fleet.victim.client.cache::<i32>("prices", 1).write("1");
    assert!(tokio::spawn(key.call_to_completion(work)).await.unwrap_err().is_panic());
    assert_eq!(fleet.victim.price().await?, 100);
    assert_rolled_back(fleet).await
}

async fn database_goes_silent(fleet: &Fleet) -> Result<()> {
    let started = Instant::now();
    let write = fleet.block(AFTER_UPDATE, fleet.victim.write()).await?;
    fleet.servers.network.go_silent();
    fleet.unblock().await?;
    assert_eq!(fleet.survivor.price().await?, 100);
    assert!(started.elapsed().as_secs() >= 8, "the lookup did not wait");
    assert!(finish("the write", write).await?.unwrap_err().is::<Elapsed>());
    assert_rolled_back(fleet).await
}

async fn caller_hangs_up(fleet: &Fleet) -> Result<()> {
    let handler = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    handler.abort();
    assert!(handler.await.is_err_and(|error| error.is_cancelled()));

    let mut lookup = Box::pin(fleet.survivor.price());
    tokio::select! {
        price = &mut lookup => panic!("cached {price:?} before the commit"),
        () = wait_for_waiters(&fleet.survivor.client, "prices:1", 1) => {}
    }
    fleet.unblock().await?;
    assert_eq!(lookup.await?, 120);
    Ok(())
}

async fn host_fails(fleet: &mut Fleet, fail: fn(&Network)) -> Result<()> {
    fleet.route_locks("?lease=8s").await?;
    let started = Instant::now();
    fleet.block(AFTER_UPDATE, fleet.victim.write()).await?;
    fail(&fleet.servers.network);
    fleet.unblock().await?;
    assert_eq!(fleet.read_through().await?, 100);
    assert_eq!(fleet.survivor.price().await?, 100);
    // The writer may have had only the short lease of a handoff.
    assert!(started.elapsed().as_secs() >= 2, "the lookup did not wait");
    assert_rolled_back(fleet).await
}

async fn redis_restarts(fleet: &mut Fleet) -> Result<()> {
    let write = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    fleet.servers.redis.restart();
    assert_eq!(fleet.survivor.price().await?, 100);
    fleet.unblock().await?;
    let error = finish("the write", write).await?.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Interrupted { .. }), "{error}");
    until("the new price", async || {
        Ok(fleet.survivor.price().await? == 120)
    })
    .await
}

async fn second_statement_is_refused(fleet: &Fleet) -> Result<()> {
    let constraint = "ALTER TABLE example_price_change ADD CHECK (cents < 20)";
    fleet.servers.database.batch_execute(constraint).await?;
    let error = format!("{:#}", fleet.victim.write().await.unwrap_err());
    assert!(error.contains("check constraint"), "{error}");
    assert_eq!(fleet.victim.price().await?, 100);
    assert_rolled_back(fleet).await
}

/// Row of caching.md: Redis fails over
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn write_on_the_old_primary_is_seen_once_its_writer_has_moved() -> Result<()> {
    let postgres = Service::postgres();
    connect(&postgres.url()).await?.batch_execute(SCHEMA).await?;
    let mut redis = Failover::start(Route::Sentinel).await;
    let writer = Host::connect(&redis.url(), &postgres.url()).await?;
    let reader = Host::connect(&redis.promote().await, &postgres.url()).await?;
    assert_eq!(reader.price().await?, 100);
    writer.write().await?;
    assert_eq!(reader.price().await?, 100);

    redis.finish();
    until("the new price", async || Ok(reader.price().await? == 120)).await
}

/// The locks are in memory, so that their leases follow the paused clock.
///
/// Row of caching.md: A commit times out or loses its connection
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn commit_whose_connection_breaks_leaves_the_price_stale_until_max_age() -> Result<()> {
    let mut fleet = Fleet::start(Servers::start().await?).await?;
    let locks = format!("memory://{}", fastrand::u64(..));
    fleet.victim = Host::connect(&locks, &fleet.servers.routed_database_url()).await?;
    fleet.survivor = Host::connect(&locks, &fleet.servers.database_url).await?;
    connection_breaks_during_commit(&fleet).await?;

    time::pause();
    sleep(Duration::from_secs(300)).await;
    time::resume();
    assert_eq!(fleet.survivor.price().await?, 120);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn waiting_writers_leave_the_pool_to_loads() -> Result<()> {
    let fleet = Fleet::start(Servers::start().await?).await?;
    let blocker = fleet.survivor.client.rw_lock("prices:1").write().await?;
    let writes: Vec<_> = (0..POOL_SIZE).map(|_| tokio::spawn(fleet.victim.write())).collect();
    wait_for_waiters(&fleet.survivor.client, "prices:1", 1).await;
    assert_eq!(fleet.victim.shop.price(2).await?, Some(250));

    blocker.unlock().await?;
    try_join_all(writes).await?.into_iter().collect::<Result<()>>()?;
    assert_eq!(fleet.survivor.price().await?, 140);
    Ok(())
}
