//! The fence's table, which is a stored format.

use anyhow::{Result, ensure};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{Client, Held};
use sqlx::{PgTransaction, query, query_scalar};
use support::time::with_timeout;

use crate::fixture::{
    Claim, Host, Paused, World, assert_refused, assert_rolled_back, increment, until,
};
use crate::line::Fault;

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn manual_prunes_only_old_rows() -> Result<()> {
    let world = World::new().await?;
    let page = include_str!("../../docs/transaction-reference.md");
    let statement = &page[page.find("DELETE FROM").unwrap()..];
    let old = "1e6 * extract(epoch FROM now() - interval '25 hours')";
    world
        .sql(format!(
            "INSERT INTO lockwright_fence VALUES ('old', {old})"
        ))
        .await?;
    world.a.write(1).await?;
    world.sql(statement.split_once(';').unwrap().0).await?;
    let names = query_scalar::<_, String>("SELECT name FROM lockwright_fence");
    assert_eq!(names.fetch_all(&world.admin).await?, ["account:0"]);
    Ok(())
}

/// The first pass has literals. The query for each name then fills the connection's statement cache.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn names_are_stored_as_they_are() -> Result<()> {
    let world = World::new().await?;
    let (host, long) = (world.small_host().await?, "x".repeat(512));
    let names = [
        "o'brien",
        "back\\",
        "$1 %s ?",
        "a, b",
        "{\"}",
        "NULL",
        "5B\u{b}",
        "größe\n🔒",
        &long,
    ];
    for _ in ["literals", "parameters"] {
        for name in names {
            host.touch(host.client.lock(name)).await?;
        }
        for name in names {
            let delete = query("DELETE FROM lockwright_fence WHERE name = $1").bind(name);
            assert_eq!(
                delete.execute(&host.pool).await?.rows_affected(),
                1,
                "{name}"
            );
        }
    }
    assert_refused(&host.touch(host.client.lock("a\0")).await, "NUL");
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lookup_of_a_broken_commit_reads_only_its_own_rows() -> Result<()> {
    let world = World::new().await?;
    let fill = "INSERT INTO lockwright_fence SELECT generate_series(1, 100000), 0";
    world.sql(format!("{fill}; ANALYZE lockwright_fence")).await?;
    let host = world.small_host().await?;
    world.line.break_next_commit(Fault::CutAfter);
    host.write(1).await?;
    assert!(world.line.outcome_queries() > 0);

    // A session reports its statistics at the latest when it ends.
    host.pool.acquire().await?.close().await?;
    let read = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables
        WHERE relname = 'lockwright_fence'";
    until("the statistics", async || {
        world.sql(read).await.unwrap() > 0
    })
    .await;
    let rows = world.sql(read).await?;
    assert!(rows < 10, "{rows} rows were read");
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn thousands_of_names_are_fenced() -> Result<()> {
    let world = World::new().await?;
    let client = Client::connect("memory://").await?;
    world.b.touch(client.lock_all((0..5000).map(|it| it.to_string()))).await?;
    assert_eq!(
        world.sql("SELECT count(*) FROM lockwright_fence").await?,
        5000
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn table_is_named_as_in_sql() -> Result<()> {
    let world = World::new().await?;
    world.sql(r#"CREATE SCHEMA billing; CREATE SCHEMA "Tenant.1""#).await?;
    let touch = |table: &str| {
        let pool = world.a.fenced().table(table);
        world.a.client.lock("a").transaction(&pool, async |_| anyhow::Ok(()))
    };
    for table in [
        "Fence_2$",
        "billing.fence",
        r#""Tenant.1"."a $1; --""#,
        "zäune",
        r#""o'brien\""#,
    ] {
        world
            .sql(format!(
                "CREATE TABLE {table} (LIKE lockwright_fence INCLUDING ALL)"
            ))
            .await?;
        world.line.break_next_commit(Fault::CutAfter);
        touch(table).await?;
        assert_eq!(world.sql(format!("SELECT count(*) FROM {table}")).await?, 1);
    }
    let _busy = world.b.client.lock("a").await?;
    let long = "x".repeat(64);
    for table in [
        "",
        "1a",
        "a b",
        "a.",
        ".a",
        "a.b.c",
        "a; SELECT 1",
        "\"a",
        "\"\"",
        "\"a\"b",
        "\"\0\"",
        &long,
    ] {
        assert_refused(
            &with_timeout("the refusal", touch(table)).await,
            "invalid table name",
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn table_can_be_partitioned_or_a_view() -> Result<()> {
    let world = World::new().await?;
    let schema = "CREATE VIEW view AS TABLE lockwright_fence;
        CREATE TABLE whole (LIKE lockwright_fence INCLUDING ALL) PARTITION BY HASH (name);
        CREATE TABLE even PARTITION OF whole FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE odd PARTITION OF whole FOR VALUES WITH (MODULUS 2, REMAINDER 1)";
    world.sql(schema).await?;
    let lock = world.a.client.lock_all(["a", "b", "c", "d", "e"]);
    let touch = |table| lock.transaction(&world.a.fenced().table(table), async |_| anyhow::Ok(()));
    touch("view").await?;
    world.line.break_next_commit(Fault::CutAfter);
    touch("whole").await?;
    let rows = "SELECT count(*) FROM whole JOIN view USING (name)";
    assert_eq!(world.sql(rows).await?, 5);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn namespaces_need_separate_tables() -> Result<()> {
    let world = World::new().await?;
    world
        .sql("CREATE TABLE other_fence (LIKE lockwright_fence INCLUDING ALL)")
        .await?;
    let other = Client::connect(format!("{}?namespace=other", world.redis.url())).await?;
    let write_with_earlier_token = async |table| {
        let guard = other.lock("a").await?;
        world.a.touch(world.a.client.lock("a")).await?;
        guard
            .transaction(&world.b.fenced().table(table), async |_| anyhow::Ok(()))
            .await
    };
    assert_rolled_back(
        &write_with_earlier_token("lockwright_fence").await,
        "another namespace",
    );
    write_with_earlier_token("other_fence").await
}

/// A write with the fence of "By hand on PostgreSQL", in a table of the application's own.
fn write_by_hand(
    host: &Host,
    id: i64,
    between: BoxFuture<'static, Result<()>>,
) -> BoxFuture<'static, Result<()>> {
    let pool = host.pool.clone();
    let work = async move |held: Held| {
        let mut tx = pool.begin().await?;
        let upsert = "INSERT INTO fence (name, token) VALUES ($1, $2)
            ON CONFLICT (name) DO UPDATE SET token = $2 WHERE fence.token <= $2";
        let fenced = query(upsert).bind(held.name()).bind(held.token()).execute(&mut *tx).await?;
        ensure!(fenced.rows_affected() == 1, "a later holder has written");
        increment(&mut tx, id, between).await?;
        Ok(tx.commit().await?)
    };
    host.cache.write(&0).call_to_completion(work).boxed()
}

fn write_to_shared_fence(
    host: &Host,
    id: i64,
    between: BoxFuture<'static, Result<()>>,
) -> BoxFuture<'static, Result<()>> {
    let work = async move |tx: &mut PgTransaction<'_>| increment(tx, id, between).await;
    host.cache.write(&0).transaction(&host.fenced().table("fence"), work).boxed()
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fence_is_shared_with_code_written_by_hand() -> Result<()> {
    let mut world = World::new().await?;
    world
        .sql("CREATE TABLE fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL)")
        .await?;
    let forms = [write_by_hand, write_to_shared_fence];
    for (id, first, second) in [(10, forms[0], forms[1]), (20, forms[1], forms[0])] {
        let first = Paused::start(|pause| first(&world.a, id, pause)).await;
        world.redis.lose_locks();
        let second = tokio::spawn(second(&world.b, id + 1, async { Ok(()) }.boxed()));
        world.until_fence_is_awaited().await;
        // Written by hand, it returns `Interrupted` although it commits.
        let _ = first.finish().await;
        second.await??;
        world.audit(id, Claim::Committed).await?;
    }
    Ok(())
}
