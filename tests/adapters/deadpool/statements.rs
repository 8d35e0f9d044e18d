//! When the fence's statement stays prepared, and what happens if the server has lost it.

use std::sync::Arc;

use anyhow::{Result, bail};
use deadpool_postgres::tokio_postgres::NoTls;
use deadpool_postgres::{Manager, ManagerConfig, Pool, RecyclingMethod};
use futures_util::FutureExt;
use support::service::Service;

use crate::fixture::{Claim, Host, World, assert_refused, assert_rolled_back};
use crate::library::{self, ROUND_TRIPS, pool_with_hook, read};
use crate::line::Fault;

const FENCES: &str = "FROM pg_prepared_statements WHERE statement LIKE 'INSERT INTO %fence%'";

/// Makes the only connection one on which the application caches its statements.
async fn cache_a_statement(host: &Host) -> Result<()> {
    host.pool.get().await?.prepare_cached("SELECT 1").await?;
    Ok(())
}

/// Returns how often the connection's prepared fence has run, if it has one.
async fn runs_of_prepared_fence(host: &Host) -> Result<Option<i64>> {
    let runs = format!("SELECT generic_plans + custom_plans {FENCES}");
    let rows = host.pool.get().await?.query_typed(&runs, &[]).await?;
    assert!(rows.len() <= 1, "the fence was prepared twice");
    Ok(rows.first().map(|row| row.get(0)))
}

/// Returns a host whose only connection has prepared the fence, with the write 1.
async fn prepared_host(world: &World, url: &str) -> Result<Host> {
    let host = Host::connect(&world.redis.url(), url, 1).await?;
    cache_a_statement(&host).await?;
    host.write(1).await?;
    assert_eq!(runs_of_prepared_fence(&host).await?, Some(1));
    Ok(host)
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fence_is_not_planned_for_each_write() -> Result<()> {
    const WRITES: usize = 20;
    let world = World::new().await?;
    let host = prepared_host(&world, &world.url_at(world.line.port)).await?;
    let before = world.line.requests();
    for names in 1..=WRITES as i64 {
        let write = host.cache.write_all(0..names).transaction(&host.fenced(), async |tx| {
            library::execute(tx, "UPDATE account SET balance = balance + 1 WHERE id = 0").await
        });
        write.await?;
    }
    assert_eq!(world.line.requests() - before, ROUND_TRIPS * WRITES);
    // PostgreSQL plans a statement five times before it keeps a plan.
    let plans = format!("SELECT custom_plans, generic_plans {FENCES}");
    let plans = host.pool.get().await?.query_one(&plans, &[]).await?;
    assert_eq!((plans.get(0), plans.get(1)), (5_i64, 16_i64));
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lookup_of_a_commit_prepares_nothing() -> Result<()> {
    let world = World::new().await?;
    let pool = library::connect(&world.url_at(world.line.port), 2).await?;
    let host = Host::new(world.a.client.clone(), pool);
    for connection in [host.pool.get().await?, host.pool.get().await?] {
        connection.prepare_cached("SELECT 1").await?;
    }
    world.line.break_next_commit(Fault::CutAfter);
    world.expect(Claim::Committed, &host.write(1).await).await?;
    assert_eq!(host.pool.get().await?.statement_cache.size(), 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn writes_survive_a_pool_that_discards_statements() -> Result<()> {
    let world = World::new().await?;
    let recycling_method = RecyclingMethod::Custom("DISCARD ALL".into());
    let config = ManagerConfig { recycling_method };
    let manager = Manager::from_config(world.direct_url().parse()?, NoTls, config);
    let pool = Pool::builder(manager).max_size(1).build()?;
    let host = Host::new(world.a.client.clone(), pool);
    cache_a_statement(&host).await?;
    host.write(1).await?;
    // The write that finds its statement gone is still one transaction.
    assert!(host.write_with(2, async { bail!("declined") }, "").await.is_err());
    world.audit(2, Claim::NotCommitted).await?;
    for id in 3..6 {
        host.write(id).await?;
        assert_eq!(host.pool.get().await?.statement_cache.size(), 0);
    }
    world.audit(5, Claim::Committed).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn work_can_deallocate_all_statements() -> Result<()> {
    let world = World::new().await?;
    let host = prepared_host(&world, &world.direct_url()).await?;
    host.write_with(2, async { Ok(()) }, "DEALLOCATE ALL").await?;
    assert_eq!(runs_of_prepared_fence(&host).await?, None);

    // The fence that replaces the lost statement rejects a stale holder too.
    world.sql("UPDATE lockwright_fence SET token = 9e18").await?;
    assert_rolled_back(&host.write(3).await, "lockwright_fence");
    world.sql("DELETE FROM lockwright_fence").await?;
    world.audit(2, Claim::Committed).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn prepared_fence_follows_a_recreated_table() -> Result<()> {
    let world = World::new().await?;
    let host = prepared_host(&world, &world.url_at(world.line.port)).await?;
    for id in 2..10 {
        host.write(id).await?;
    }
    world.sql("ALTER TABLE lockwright_fence RENAME TO old_fence").await?;
    assert_refused(&host.write(10).await, "CREATE TABLE");
    world
        .sql("CREATE TABLE lockwright_fence (LIKE old_fence INCLUDING ALL)")
        .await?;
    host.write(10).await?;
    assert_eq!(runs_of_prepared_fence(&host).await?, Some(10));

    // The old table's earlier token would pass for the proof of a rollback.
    world.line.break_next_commit(Fault::CutAfter);
    host.write(11).await?;
    world.audit(11, Claim::Committed).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn prepared_fence_follows_the_search_path() -> Result<()> {
    tokio::task_local!(static SET_PATH: &'static str);
    let world = World::new().await?;
    let schema = "CREATE SCHEMA red; CREATE TABLE red.lockwright_fence (LIKE lockwright_fence INCLUDING ALL)";
    world.sql(schema).await?;
    let hook = || async { SET_PATH.try_get().unwrap_or("RESET search_path") }.boxed();
    let pool = pool_with_hook(&world.direct_url(), Arc::new(hook))?;
    let host = Host::new(world.a.client.clone(), pool);
    cache_a_statement(&host).await?;
    for round in 0..8 {
        host.touch(host.client.lock(format!("public:{round}"))).await?;
        let write = host.touch(host.client.lock(format!("red:{round}")));
        SET_PATH.scope("SET search_path = red", write).await?;
    }
    assert_eq!(runs_of_prepared_fence(&host).await?, Some(16));
    for schema in ["public", "red"] {
        let own =
            format!("SELECT count(*) FROM {schema}.lockwright_fence WHERE name LIKE '{schema}:%'");
        assert_eq!(world.sql(own).await?, 8);
    }
    Ok(())
}

/// Such an application can name its statements within a transaction, and one of ours could have that name.
#[tokio::test]
#[ignore = "needs PgBouncer, PostgreSQL and Redis"]
async fn application_that_caches_nothing_leaves_nothing_behind_pgbouncer() -> Result<()> {
    let postgres = Service::postgres();
    let (world, pgbouncer) = (World::on(&postgres).await?, Service::pgbouncer(&postgres));
    let host = Host::connect(&world.redis.url(), &world.url_at(pgbouncer.port()), 1).await?;
    for _ in 0..3 {
        let write = host.client.lock("a").transaction(&host.fenced(), async |tx| {
            anyhow::Ok(tx.execute("UPDATE account SET balance = $1", &[&1_i64]).await?)
        });
        assert_eq!(write.await?, 16);
    }
    // One client has made PgBouncer open only one connection to the server.
    let prepared = "SELECT count(*) AS value FROM pg_prepared_statements WHERE $1 = 0";
    assert_eq!(read(&host.pool, prepared, 0).await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PgBouncer, PostgreSQL and Redis"]
async fn write_survives_another_server_connection_behind_pgbouncer() -> Result<()> {
    let postgres = Service::postgres();
    let (world, pgbouncer) = (World::on(&postgres).await?, Service::pgbouncer(&postgres));
    let url = world.url_at(pgbouncer.port());
    let host = prepared_host(&world, &url).await?;
    // Another client takes the server connection that has the statement.
    let other = library::connect(&url, 1).await?.get().await?;
    other.batch_execute("BEGIN").await?;
    assert_eq!(
        other.query_typed(&format!("SELECT 1 {FENCES}"), &[]).await?.len(),
        1
    );
    for id in 2..5 {
        host.write(id).await?;
        assert_eq!(runs_of_prepared_fence(&host).await?, None);
    }
    other.batch_execute("ROLLBACK").await?;
    world.audit(4, Claim::Committed).await
}

/// Each process of tokio-postgres numbers its statements from `s0`.
#[tokio::test]
#[ignore = "needs PgBouncer, PostgreSQL and Redis"]
async fn write_survives_the_statements_of_another_process_behind_pgbouncer() -> Result<()> {
    const TAKE_ALL_NAMES: &str = "DEALLOCATE ALL; DO $$ BEGIN
        FOR number IN 0..5000 LOOP EXECUTE format('PREPARE s%s AS DELETE FROM ledger', number); END LOOP;
        END $$";
    let postgres = Service::postgres();
    let (world, pgbouncer) = (World::on(&postgres).await?, Service::pgbouncer(&postgres));
    let url = world.url_at(pgbouncer.port());
    let has_prepared = prepared_host(&world, &url).await?;
    let will_prepare = Host::connect(&world.redis.url(), &url, 1).await?;
    cache_a_statement(&will_prepare).await?;
    for (id, host) in [(2, has_prepared), (3, will_prepare)] {
        host.pool.get().await?.batch_execute(TAKE_ALL_NAMES).await?;
        host.write(id).await?;
        assert_eq!(host.pool.get().await?.statement_cache.size(), 0);
    }
    world.audit(3, Claim::Committed).await
}
