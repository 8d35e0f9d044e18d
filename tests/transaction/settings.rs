//! The timeouts, poolers, isolation levels, and what a transaction costs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::sql::FencedPool;
use sqlx::{PgPool, query, query_scalar};
use support::service::Service;

use crate::fixture::{Claim, Host, SECOND, World, assert_refused, connect, sql};
use crate::line::{Fault, Line};

const TIMEOUTS: [&str; 3] = [
    "statement_timeout",
    "lock_timeout",
    "idle_in_transaction_session_timeout",
];
const SHOW_TIMEOUTS: &str = "SELECT concat_ws(' ', current_setting('statement_timeout'),
    current_setting('lock_timeout'), current_setting('idle_in_transaction_session_timeout'))";

async fn timeouts_in_work(host: &Host, pool: FencedPool<PgPool>) -> Result<String> {
    let pool = Arc::new(pool);
    let read = host.client.lock("a").transaction(&pool, async |tx| {
        Ok(query_scalar(SHOW_TIMEOUTS).fetch_one(&mut **tx).await?)
    });
    read.await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn stricter_timeouts_stay_and_none_leaks() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    for (own, expected) in [
        ("0", "5s 8s 10s"),
        ("7500ms", "5s 7500ms 7500ms"),
        ("4s", "4s 4s 4s"),
        ("2min", "5s 8s 10s"),
        ("24d", "5s 8s 10s"),
    ] {
        sql(
            &host.pool,
            TIMEOUTS.map(|it| format!("SET {it} = '{own}'")).join(";"),
        )
        .await?;
        assert_eq!(
            timeouts_in_work(&host, FencedPool::new(host.pool.clone())).await?,
            expected
        );
        let after: String = query_scalar(SHOW_TIMEOUTS).fetch_one(&host.pool).await?;
        assert_eq!(after, [own; 3].join(" "));
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn timeouts_follow_the_time_limit() -> Result<()> {
    let world = World::new().await?;
    let timeouts = |limit| timeouts_in_work(&world.a, world.a.fenced().time_limit(limit));
    assert_eq!(timeouts(80 * SECOND).await?, "50s 80s 100s");
    assert_eq!(timeouts(Duration::MAX).await?, "15h 1d 30h");
    assert_refused(&timeouts(Duration::ZERO).await, "invalid time limit 0ns");
    let rewrapped = FencedPool::new(world.a.fenced().time_limit(80 * SECOND));
    let read = world.a.client.lock("a").transaction(&rewrapped, async |tx| {
        anyhow::Ok(query_scalar::<_, String>(SHOW_TIMEOUTS).fetch_one(&mut **tx).await?)
    });
    assert_eq!(read.await?, "50s 80s 100s");
    Ok(())
}

/// Twelve writers share two server connections, on which no statement can stay prepared.
#[tokio::test]
#[ignore = "needs PgBouncer, PostgreSQL and Redis"]
async fn works_behind_pgbouncer() -> Result<()> {
    let postgres = Service::postgres();
    let (world, pgbouncer) = (World::on(&postgres).await?, Service::pgbouncer(&postgres));
    for option in ["", "&statement-cache-capacity=0"] {
        let line = Line::to(pgbouncer.port()).await;
        let pool = connect_pooler(&world, line.port, option).await?;
        let host = Host::new(world.a.client.clone(), pool);
        let write = |id| {
            host.cache.write(&id).transaction(&host.fenced(), async move |tx| {
                let update = query("UPDATE account SET balance = balance + 1 WHERE id = $1");
                anyhow::Ok(update.bind(id).persistent(false).execute(&mut **tx).await?)
            })
        };
        try_join_all((0..36).map(|it| write(it % 12))).await?;
        line.break_next_commit(Fault::Late);
        write(0).await?;
        assert_eq!(line.broken_commits(), 1);
    }
    assert_eq!(
        world.sql("SELECT sum(balance)::bigint FROM account").await?,
        2 * 37
    );
    let leaked = "SELECT count(*) + (SELECT count(*) FROM pg_prepared_statements) FROM pg_settings
        WHERE name LIKE '%timeout' AND source = 'session'";
    let pool = connect_pooler(&world, pgbouncer.port(), "").await?;
    assert_eq!(sql(&pool, leaked).await?, 0);
    Ok(())
}

/// PgBouncer refuses the `extra_float_digits` that sqlx sends by default.
async fn connect_pooler(world: &World, port: u16, option: &str) -> Result<PgPool> {
    let options: sqlx::postgres::PgConnectOptions = (world.url_at(port) + option).parse()?;
    let pool = sqlx::postgres::PgPoolOptions::new().max_connections(4);
    Ok(pool.connect_with(options.extra_float_digits(None)).await?)
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn stricter_isolation_levels_work() -> Result<()> {
    let world = World::new().await?;
    for (id, level) in [(100, "repeatable%5C%20read"), (200, "serializable")] {
        let option = format!("&options=-c%20default_transaction_isolation={level}");
        let urls = [world.url_at(world.line.port), world.direct_url()].map(|url| url + &option);
        let a = Host::connect(&world.redis.url(), &urls[0], 4).await?;
        let b = Host::connect(&world.redis.url(), &urls[1], 4).await?;
        let is_default =
            "SELECT count(*) WHERE current_setting('transaction_isolation') = 'read committed'";
        assert_eq!(sql(&a.pool, is_default).await?, 0);

        try_join_all((1..20).map(|it| [&a, &b][it as usize % 2].write(id + it))).await?;
        try_join_all((0..30).map(|it| b.touch(b.client.lock(format!("n{}", it % 10))))).await?;
        world.line.break_next_commit(Fault::Late);
        a.write(id).await?;
        world.audit(id, Claim::Committed).await?;
    }
    Ok(())
}

/// The count includes the two pings of sqlx's pool.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn write_of_one_statement_takes_seven_round_trips() -> Result<()> {
    const UPDATE: &str = "UPDATE account SET balance = balance + 1 WHERE id = 0";
    const WRITES: usize = 20;
    let world = World::new().await?;
    for is_prepared in [true, false] {
        let pool = connect(&world.url_at(world.line.port), 1).await?;
        let host = Host::new(world.a.client.clone(), pool);
        let write = |names: i64| {
            host.cache.write_all(0..names).transaction(&host.fenced(), async move |tx| {
                match is_prepared {
                    true => _ = query(UPDATE).execute(&mut **tx).await?,
                    false => _ = sql(&mut **tx, UPDATE).await?,
                }
                anyhow::Ok(())
            })
        };
        for _ in 0..2 {
            write(1).await?;
        }
        for names in [1, 2, 10] {
            // Taking the only connection waits for the last ping.
            let connection = host.pool.acquire().await?;
            let before = world.line.requests();
            drop(connection);
            for _ in 0..WRITES {
                write(names).await?;
            }
            let _connection = host.pool.acquire().await?;
            let requests = world.line.requests() - before - 2;
            assert_eq!(requests, 7 * WRITES, "{names} names");
        }
        // The work's statement, the fence and the check. The server plans none of them again.
        let prepared = sql(
            &host.pool,
            "SELECT count(*) FROM pg_prepared_statements WHERE generic_plans > 50",
        );
        assert_eq!(prepared.await?, if is_prepared { 3 } else { 0 });
    }
    Ok(())
}
