//! The fence keeps two holders apart, and its table is a stored format.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{Client, Held};
use sqlx::{PgTransaction, query, query_scalar};
use support::time::with_timeout;

use crate::fixture::{
    Claim, Host, Paused, SECOND, World, assert_refused, assert_rolled_back, increment, sql, until,
};
use crate::line::Fault;

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn later_holder_waits_for_the_work_of_an_earlier_one() -> Result<()> {
    let mut world = World::new().await?;
    let first = world.a.start_write(1).await;
    world.redis.restart();
    let second = tokio::spawn(world.b.write(2));
    world.until_fence_is_awaited().await;
    let result = first.finish().await;
    second.await??;
    world.expect(Claim::Committed, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn later_holder_waits_for_the_commit_of_an_earlier_one() -> Result<()> {
    let mut world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    let first = tokio::spawn(world.a.write(1));
    world.until_commit_is_blocked().await;
    world.redis.restart();
    let second = tokio::spawn(world.b.write(2));
    world.until_fence_is_awaited().await;
    drop(blocker);
    second.await??;
    world.expect(Claim::Committed, &first.await?).await
}

/// The holder loses its lock on the way to the fence, and another writes. Then `statement` runs.
async fn write_as_stale_holder(world: &mut World, statement: &str) -> Result<Result<()>> {
    let guard = world.a.cache.write(&0).await?;
    let lost = guard.lost();
    world.line.freeze();
    let work = async |tx: &mut PgTransaction<'_>| increment(tx, 1, async { Ok(()) }).await;
    let mut stale = guard.transaction(&world.a.fenced(), work).boxed();
    assert!((&mut stale).now_or_never().is_none());
    world.redis.restart();
    world.b.write(2).await?;
    with_timeout("the loss", lost).await;
    world.sql(statement).await?;
    world.line.thaw();
    Ok(stale.await)
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn earlier_holder_is_rejected() -> Result<()> {
    let mut world = World::new().await?;
    let result = write_as_stale_holder(&mut world, "SELECT 1").await?;
    assert_rolled_back(&result, "a holder with a later token has written");
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn earlier_holder_is_rejected_after_the_table_is_pruned() -> Result<()> {
    let mut world = World::new().await?;
    let result = write_as_stale_holder(&mut world, "DELETE FROM lockwright_fence").await?;
    assert!(assert_rolled_back(&result, "lost before the work began").is_retryable());
    world.expect(Claim::NotCommitted, &result).await
}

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

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn guard_that_is_already_lost_rolls_back() -> Result<()> {
    let world = World::new().await?;
    let client = Client::connect("memory://").await?;
    let guard = client.lock("a").await?;
    assert!(client.faults()?.lose_lock("a"));
    guard.lost().await;
    let result: Result<()> =
        guard.transaction(&world.a.pool, async |_| panic!("the work has run")).await;
    assert!(assert_rolled_back(&result, "lost before the work began").is_retryable());
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fallen_token_is_not_retryable_until_the_table_is_emptied() -> Result<()> {
    let world = World::new().await?;
    world
        .sql(format!(
            "INSERT INTO lockwright_fence VALUES ('b', {})",
            i64::MAX
        ))
        .await?;
    let lock = world.a.client.lock_all(["a", "b"]);
    let result = world.a.touch(lock.clone()).await;
    assert!(!assert_rolled_back(&result, r#"empty the table "lockwright_fence""#).is_retryable());
    assert_eq!(world.sql("SELECT count(*) FROM lockwright_fence").await?, 1);
    world.sql("DELETE FROM lockwright_fence").await?;
    world.a.touch(lock).await
}

/// The server must end the fence's own wait, or each attempt would keep a connection.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn server_ends_the_wait_for_the_fence() -> Result<()> {
    let world = World::new().await?;
    let mut blocker = world.admin.begin().await?;
    sql(
        &mut *blocker,
        "INSERT INTO lockwright_fence VALUES ('a', 0)",
    )
    .await?;
    let result = world.a.with_limit(2 * SECOND).touch(world.a.client.lock("a")).await;
    assert_eq!(Claim::of(&result), Claim::NotCommitted);
    until("the wait to end", async || {
        world.sessions("state = 'active'").await == 0
    })
    .await;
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

/// Names of three bytes come first, because base64 turns them into words, such as NULL in an array.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn any_name_reaches_the_table_unchanged() -> Result<()> {
    let seed = std::env::var("LOCKWRIGHT_SEED").map_or(1, |it| it.parse().unwrap());
    println!("LOCKWRIGHT_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let spellings = (0..16).map(|case| {
        let letter = |(at, it): (usize, u8)| it | ((case >> at) & 1) << 5;
        BASE64_STANDARD
            .decode(Vec::from_iter("NULL".bytes().enumerate().map(letter)))
            .unwrap()
    });
    let mut names = BTreeSet::from_iter(spellings.filter_map(|it| String::from_utf8(it).ok()));
    assert!(names.contains("5Ie"));
    while names.len() < 2000 {
        let last = ['\x7f', 'ÿ', char::MAX][rng.usize(..3)];
        names.insert(String::from_iter(
            (0..rng.usize(1..8)).map(|_| rng.char('\x01'..=last)),
        ));
    }

    let world = World::new().await?;
    let (host, client) = (
        world.small_host().await?,
        Client::connect("memory://").await?,
    );
    for _ in ["literals", "parameters"] {
        host.touch(client.lock_all(&names)).await?;
        let stored = query_scalar::<_, String>("DELETE FROM lockwright_fence RETURNING name");
        assert_eq!(
            BTreeSet::from_iter(stored.fetch_all(&host.pool).await?),
            names
        );
    }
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
    drop(host.pool.acquire().await?);
    host.pool.close().await;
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
async fn error_for_a_missing_table_has_its_statement() -> Result<()> {
    let world = World::new().await?;
    world
        .sql("CREATE TABLE keyless (name TEXT, token BIGINT); CREATE TABLE other (id INT)")
        .await?;
    for table in ["absent", "keyless", "other"] {
        let pool = world.a.fenced().table(table);
        let touch = || world.a.client.lock("a").transaction(&pool, async |_| anyhow::Ok(()));
        let result = touch().await;
        assert_refused(&result, "cannot use the fence's table");
        let message = result.unwrap_err().to_string();
        let create = message.split('`').nth(1).unwrap();
        world.sql(format!("DROP TABLE IF EXISTS {table}; {create}")).await?;
        touch().await?;
    }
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

/// A write with the fence that an application has copied from the manual of 0.1.10.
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
        world.redis.restart();
        let second = tokio::spawn(second(&world.b, id + 1, async { Ok(()) }.boxed()));
        world.until_fence_is_awaited().await;
        // Written by hand, it returns `Interrupted` although it commits.
        let _ = first.finish().await;
        second.await??;
        world.audit(id, Claim::Committed).await?;
    }
    Ok(())
}
