//! The guide's `raise_price` against the list of failures. Other pages' cached writes share that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::LockError;
use sqlx::Executor;
use support::database::{Servers, connect, until};
use support::failover::{Failover, Route};
use support::failures::{Failure, Network, run_each};
use support::service::Service;
use support::time::with_timeout;

use super::example::{SCHEMA, Shop};
use super::fleet::{AFTER_UPDATE, AT_COMMIT, CachedRow, Fleet, Host, POOL_SIZE, finish};

/// Row of caching.md: A commit times out or loses its connection
/// Row of caching.md: Redis restarts without its data
/// Row of caching.md: A writer crashes or loses its network
/// Row of caching.md: A load or a write hangs
/// Row of caching.md: A load or a write fails or panics
#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn next_write_succeeds_and_is_seen_after_each_failure() {
    check_every_failure::<Shop>();
}

pub fn check_every_failure<S: CachedRow>() {
    let postgres = Arc::new(Service::postgres());
    run_each(&Failure::ALL, async |failure| {
        let fleet = &mut Fleet::<S>::start(Servers::start_on(&postgres).await?).await?;
        assert_eq!(fleet.survivor.price().await?, 100);
        match failure {
            Failure::WorkFails => connection_breaks_during_commit(fleet).await?,
            Failure::WorkPanics => write_panics(fleet).await?,
            Failure::WorkHangs => database_goes_silent(fleet).await?,
            Failure::WorkOutlastsLimit => update_is_blocked(fleet).await?,
            Failure::CallerHangsUp => caller_hangs_up(fleet).await?,
            Failure::HostIsKilled => host_fails(fleet, Network::kill).await?,
            Failure::HostGoesSilent => host_fails(fleet, Network::go_silent).await?,
            Failure::RedisRestarts => redis_restarts(fleet).await?,
            Failure::DatabaseRefuses => last_statement_is_refused(fleet).await?,
        }
        let before = fleet.stored_price().await?;
        with_timeout("the next write", fleet.survivor.write()).await?;
        assert_eq!(fleet.survivor.price().await?, before + 20);
        Ok(())
    });
}

async fn assert_rolled_back(fleet: &Fleet<impl CachedRow>) -> Result<()> {
    assert_eq!(fleet.stored_price().await?, 100);
    assert_eq!(
        with_timeout("the release", fleet.survivor.price()).await?,
        100
    );
    Ok(())
}

async fn connection_breaks_during_commit(fleet: &Fleet<impl CachedRow>) -> Result<()> {
    let write = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    fleet.servers.network.kill();
    let error = finish("the write", write).await?.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::CommitUnknown { .. }), "{error}");

    // Only a lookup that has read through finds no value in the cache.
    let is_cached = async || {
        assert_eq!(fleet.survivor.price().await?, 100);
        Ok(!fleet.survivor.client.inspect("*").await?.is_empty())
    };
    until("a cached value", is_cached).await?;
    fleet.unblock().await?;
    assert_eq!(fleet.stored_price().await?, 120);
    assert_eq!(fleet.survivor.price().await?, 100);
    Ok(())
}

async fn update_is_blocked(fleet: &Fleet<impl CachedRow>) -> Result<()> {
    let write = fleet.block(AFTER_UPDATE, fleet.victim.write()).await?;
    assert!(finish("the write", write).await?.is_err());
    fleet.unblock().await?;
    assert_rolled_back(fleet).await
}

/// Nothing can make a page's write panic, so this is a write of the same form, on the same pool.
async fn write_panics<S: CachedRow>(fleet: &Fleet<S>) -> Result<()> {
    let key = fleet.victim.client.rw_lock(S::LOCK).write();
    let (pool, delete) = (
        fleet.victim.pool.clone(),
        format!("DELETE FROM {}", S::TABLE),
    );
    let write = key.transaction(&pool, async move |tx| {
        tx.execute(&*delete).await?;
        Failure::WorkPanics.strike_work(Duration::ZERO).await
    });
    assert!(tokio::spawn(write).await.unwrap_err().is_panic());
    assert_eq!(fleet.victim.price().await?, 100);
    assert_rolled_back(fleet).await
}

async fn database_goes_silent<S: CachedRow>(fleet: &Fleet<S>) -> Result<()> {
    let started = Instant::now();
    let write = fleet.block(AFTER_UPDATE, fleet.victim.write()).await?;
    fleet.servers.network.go_silent();
    fleet.unblock().await?;
    assert_eq!(fleet.survivor.price().await?, 100);
    assert!(
        S::READS_THROUGH || started.elapsed().as_secs() >= 8,
        "the lookup did not wait"
    );
    let error = finish("the write", write).await?.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::RolledBack { .. }), "{error}");
    assert_rolled_back(fleet).await
}

async fn caller_hangs_up<S: CachedRow>(fleet: &Fleet<S>) -> Result<()> {
    let handler = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    handler.abort();
    assert!(handler.await.is_err_and(|error| error.is_cancelled()));

    let mut lookup = Box::pin(fleet.survivor.price());
    if S::READS_THROUGH {
        assert_eq!(lookup.await?, 100);
        fleet.unblock().await?;
        assert_eq!(fleet.stored_price().await?, 120);
        assert_eq!(fleet.survivor.price().await?, 120);
        return Ok(());
    }
    tokio::select! {
        price = &mut lookup => panic!("cached {price:?} before the commit"),
        () = wait_for_waiters(&fleet.survivor.client, S::LOCK, 1) => {}
    }
    fleet.unblock().await?;
    assert_eq!(lookup.await?, 120);
    Ok(())
}

async fn host_fails<S: CachedRow>(fleet: &mut Fleet<S>, fail: fn(&Network)) -> Result<()> {
    fleet.route_locks("?lease=8s").await?;
    let started = Instant::now();
    fleet.block(AFTER_UPDATE, fleet.victim.write()).await?;
    fail(&fleet.servers.network);
    fleet.unblock().await?;
    assert_eq!(fleet.read_through().await?, 100);
    assert_eq!(fleet.survivor.price().await?, 100);
    // The writer may have had only the short lease of a handoff.
    assert!(
        S::READS_THROUGH || started.elapsed().as_secs() >= 2,
        "the lookup did not wait"
    );
    assert_rolled_back(fleet).await
}

async fn redis_restarts(fleet: &mut Fleet<impl CachedRow>) -> Result<()> {
    let write = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    fleet.servers.redis.restart();
    // The write keeps its lock, so the lookup either waits for it or reads through without caching.
    let commit = async {
        fleet
            .survivor
            .client
            .lock("until the server grants again")
            .await?
            .unlock()
            .await?;
        fleet.unblock().await?;
        finish("the write", write).await?
    };
    tokio::try_join!(fleet.survivor.price(), commit)?;
    assert_eq!(fleet.survivor.price().await?, 120);
    Ok(())
}

async fn last_statement_is_refused<S: CachedRow>(fleet: &Fleet<S>) -> Result<()> {
    let alter = async |change: &str| {
        let statement = format!("ALTER TABLE {} {change}", S::LAST_TABLE);
        fleet.servers.database.batch_execute(&statement).await
    };
    alter("ADD CONSTRAINT refuse CHECK (false) NOT VALID").await?;
    let error = format!("{:#}", fleet.victim.write().await.unwrap_err());
    assert!(error.contains("check constraint"), "{error}");
    alter("DROP CONSTRAINT refuse").await?;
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
    let writer = Host::<Shop>::connect(&redis.url(), &postgres.url()).await?;
    let reader = Host::<Shop>::connect(&redis.promote().await, &postgres.url()).await?;
    assert_eq!(reader.price().await?, 100);
    writer.write().await?;
    assert_eq!(reader.price().await?, 100);

    redis.finish();
    until("the new price", async || Ok(reader.price().await? == 120)).await
}

///
/// Row of caching.md: A commit times out or loses its connection
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn commit_whose_connection_breaks_is_invalidated_once_its_outcome_is_known() -> Result<()> {
    let fleet = Fleet::<Shop>::start(Servers::start().await?).await?;
    connection_breaks_during_commit(&fleet).await?;

    fleet.servers.network.heal();
    until("the new price", async || {
        Ok(fleet.survivor.price().await? == 120)
    })
    .await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn waiting_writers_leave_the_pool_to_loads() -> Result<()> {
    let fleet = Fleet::<Shop>::start(Servers::start().await?).await?;
    let blocker = fleet.survivor.client.rw_lock("prices:1").write().await?;
    let writes: Vec<_> = (0..POOL_SIZE).map(|_| tokio::spawn(fleet.victim.write())).collect();
    wait_for_waiters(&fleet.survivor.client, "prices:1", 1).await;
    assert_eq!(fleet.victim.shop.price(2).await?, Some(250));

    blocker.unlock().await?;
    try_join_all(writes).await?.into_iter().collect::<Result<()>>()?;
    assert_eq!(fleet.survivor.price().await?, 140);
    Ok(())
}
