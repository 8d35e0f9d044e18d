//! The guide's `rename` against the list of failures.

use std::sync::Arc;

use anyhow::Result;
use lockwright::{Client, LockError};
use sqlx::postgres::PgPoolOptions;
use sqlx::{PgPool, raw_sql};
use support::failures::{Failure, Network, run_each};
use support::service::Service;
use support::time::{with_timeout, with_timeout_after};

use crate::example::Tree;
use crate::{
    BLOCK_COMMIT, BLOCK_DEEPEST_LEVEL, COMMIT_LIMIT, DEEPEST, Fleet, NEW_PATH, OLD_PATH, RENAMED,
    WRITE_LIMIT, poll_until, rename,
};

/// Row of reentrancy.md: Redis restarts without its data
/// Row of reentrancy.md: A level hangs
/// Row of reentrancy.md: The holder's host loses its power or network
/// Row of reentrancy.md: The holder's process is killed
/// Row of reentrancy.md: A level fails or panics
/// Row of reentrancy.md: The caller hangs up
#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn rename_is_atomic_and_the_next_one_succeeds_after_each_failure() {
    let postgres = Arc::new(Service::postgres());
    run_each(&Failure::ALL, async |failure| {
        let url = create_database(&postgres).await?;
        let fleet = &mut Fleet::start_in(url, postgres.clone()).await?;
        match failure {
            Failure::WorkFails => folder_is_missing(fleet).await?,
            Failure::WorkPanics => query_panics(fleet).await?,
            Failure::WorkHangs => database_goes_silent(fleet).await?,
            Failure::WorkOutlastsLimit => commit_is_late(fleet).await?,
            Failure::CallerHangsUp => caller_hangs_up(fleet).await?,
            Failure::HostIsKilled => host_fails(fleet, Network::kill).await?,
            Failure::HostGoesSilent => host_fails(fleet, Network::go_silent).await?,
            Failure::RedisRestarts => redis_restarts(fleet).await?,
            Failure::DatabaseRefuses => deepest_level_is_refused(fleet).await?,
        }
        fleet.reader.rename(RENAMED, "next").await?;
        assert_eq!(fleet.reader.path(DEEPEST).await?, "/home/next/letters/bank");
        Ok(())
    });
}

async fn create_database(postgres: &Service) -> Result<String> {
    let (url, name) = (postgres.url(), format!("case_{}", fastrand::u64(..)));
    let pool = PgPool::connect(&url).await?;
    raw_sql(&format!("CREATE DATABASE {name}")).execute(&pool).await?;
    let (server, _) = url.rsplit_once('/').expect("a database");
    Ok(format!("{server}/{name}"))
}

/// On a slow machine, that timeout could end a blocked statement before the failure under test.
async fn lift_statement_timeout(fleet: &Fleet) -> Result<()> {
    let lift =
        "ALTER TABLE example_folder ADD CHECK (set_config('statement_timeout', '0', true) = '0')";
    Ok(raw_sql(lift).execute(&fleet.control).await.map(drop)?)
}

async fn assert_unchanged(fleet: &Fleet) -> Result<()> {
    assert_eq!(fleet.stored_path(RENAMED).await?, "/home/drafts");
    assert_eq!(fleet.stored_path(DEEPEST).await?, OLD_PATH);
    assert_eq!(fleet.count_stale().await?, 0);
    Ok(())
}

async fn folder_is_missing(fleet: &Fleet) -> Result<()> {
    let error = fleet.writer.rename(9, "archive").await.unwrap_err();
    assert_eq!(error.to_string(), "folder 9 does not exist");
    assert_unchanged(fleet).await
}

/// The pool's hook is the only place where a test can make `rename` panic.
async fn query_panics(fleet: &mut Fleet) -> Result<()> {
    let options = PgPoolOptions::new().after_connect(|_, _| panic!("the work has panicked"));
    fleet.writer.pool = options.connect_lazy(&fleet.database_url)?;
    assert!(tokio::spawn(rename(fleet.writer.clone())).await.unwrap_err().is_panic());
    assert_unchanged(fleet).await
}

async fn database_goes_silent(fleet: &mut Fleet) -> Result<()> {
    let mut network = Network::default();
    let client = Client::connect(fleet.redis.url()).await?;
    fleet.writer = Tree::new(
        &client,
        PgPool::connect(&network.route(&fleet.database_url)).await?,
    );
    lift_statement_timeout(fleet).await?;
    let write = fleet.block(BLOCK_DEEPEST_LEVEL, rename).await?;
    network.go_silent();
    write.blocker.rollback().await?;
    let result = with_timeout_after("the write", WRITE_LIMIT, write.caller).await?;
    let error = result.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::RolledBack { .. }), "{error}");
    assert_unchanged(fleet).await
}

async fn commit_is_late(fleet: &Fleet) -> Result<()> {
    let write = fleet.block(BLOCK_COMMIT, rename).await?;
    let result = with_timeout_after("the write", COMMIT_LIMIT, write.caller).await?;
    let error = result.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::CommitUnknown { .. }), "{error}");
    write.blocker.rollback().await?;
    assert_eq!(fleet.stored_path(DEEPEST).await?, NEW_PATH);
    Ok(())
}

async fn caller_hangs_up(fleet: &Fleet) -> Result<()> {
    let hang_up_at = async |statement| {
        let write = fleet.block(statement, rename).await?;
        write.caller.abort();
        assert!(write.caller.await.is_err_and(|error| error.is_cancelled()));
        fleet.look_up_and_unblock(write.blocker).await
    };
    hang_up_at(BLOCK_DEEPEST_LEVEL).await?;
    assert_unchanged(fleet).await?;

    hang_up_at(BLOCK_COMMIT).await?;
    assert_eq!(fleet.stored_path(DEEPEST).await?, NEW_PATH);
    poll_until("the invalidations", async || {
        Ok(fleet.count_stale().await? == 0)
    })
    .await
}

async fn host_fails(fleet: &mut Fleet, fail: fn(&Network)) -> Result<()> {
    let mut network = Network::default();
    let client = Client::connect(network.route(&fleet.redis.url()) + "?lease=8s").await?;
    fleet.writer = Tree::new(
        &client,
        PgPool::connect(&network.route(&fleet.database_url)).await?,
    );
    let write = fleet.block(BLOCK_DEEPEST_LEVEL, rename).await?;
    fail(&network);
    write.blocker.rollback().await?;
    assert_unchanged(fleet).await
}

async fn redis_restarts(fleet: &mut Fleet) -> Result<()> {
    lift_statement_timeout(fleet).await?;
    let write = fleet.block(BLOCK_DEEPEST_LEVEL, rename).await?;
    fleet.redis.lose_locks();
    let error = with_timeout("the write", write.caller).await?.unwrap_err();
    let is_interrupted = matches!(error.downcast_ref(), Some(LockError::Interrupted { .. }));
    assert!(is_interrupted, "{error:#}");
    write.blocker.rollback().await?;
    assert_unchanged(fleet).await
}

async fn deepest_level_is_refused(fleet: &Fleet) -> Result<()> {
    let constraint = format!("ALTER TABLE example_folder ADD CHECK (path <> '{NEW_PATH}')");
    raw_sql(&constraint).execute(&fleet.control).await?;
    let error = rename(fleet.writer.clone()).await.unwrap_err();
    assert!(error.to_string().contains("check constraint"), "{error:#}");
    assert_unchanged(fleet).await
}
