//! The fence keeps two holders apart.

use std::collections::BTreeSet;

use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::FutureExt;
use lockwright::Client;
use sqlx::query_scalar;
use support::time::with_timeout;

use crate::fixture::{
    Claim, SECOND, World, assert_refused, assert_rolled_back, assert_unexplained, increment,
    lock_error, sql, until,
};
use crate::library::{HAS_SQLSTATE, Tx};

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn later_holder_waits_for_the_work_of_an_earlier_one() -> Result<()> {
    let mut world = World::new().await?;
    let first = world.a.start_write(1).await;
    world.redis.lose_locks();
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
    world.redis.lose_locks();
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
    let work = async |tx: &mut Tx<'_>| increment(tx, 1, async { Ok(()) }).await;
    let mut stale = guard.transaction(&world.a.fenced(), work).boxed();
    assert!((&mut stale).now_or_never().is_none());
    world.redis.lose_locks();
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
            BTreeSet::from_iter(stored.fetch_all(&world.admin).await?),
            names
        );
        // This fills the statement cache of sqlx.
        host.cached(0).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn error_for_a_missing_table_has_its_statement() -> Result<()> {
    let world = World::new().await?;
    if !HAS_SQLSTATE {
        world.sql("DROP TABLE lockwright_fence").await?;
        let result = world.a.write(1).await;
        assert_unexplained(&result, r#"relation "lockwright_fence" does not exist"#);
        return Ok(());
    }
    world
        .sql("CREATE TABLE keyless (name TEXT, token BIGINT); CREATE TABLE other (id INT)")
        .await?;
    for table in ["absent", "keyless", "other"] {
        let pool = world.a.fenced().table(table);
        let touch = || world.a.client.lock("a").transaction(&pool, async |_| anyhow::Ok(()));
        let result = touch().await;
        assert_refused(&result, "cannot use the fence's table");
        let message = lock_error(&result).to_string();
        assert!(!message.contains("creating a new object"), "{message}");
        let message = result.unwrap_err().to_string();
        let create = message.split('`').nth(1).unwrap();
        world.sql(format!("DROP TABLE IF EXISTS {table}; {create}")).await?;
        touch().await?;
    }
    Ok(())
}
