//! The recursive write of `docs/reentrancy.md`, with its data in PostgreSQL and its locks in Redis.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use example::{CHILDREN, PATH, SCHEMA, SET_NAME, SET_PATH, Tree};
use lockwright::{Client, LockError};
use sqlx::{PgPool, PgTransaction, query, query_scalar, raw_sql};
use support::server::Server;
use support::service::Service;
use support::time::{with_timeout, with_timeout_after};
use tokio::task::JoinHandle;
use tokio::time::sleep;

#[allow(dead_code, reason = "`main` runs as a program")]
#[path = "../../examples/sqlx/folder_tree.rs"]
mod example;
mod rows;

const WRITE_LIMIT: Duration = Duration::from_secs(8);
const COMMIT_LIMIT: Duration = Duration::from_secs(16);
const IDLE_LIMIT: Duration = Duration::from_secs(10);

const RENAMED: i64 = 2;
const DEEPEST: i64 = 4;
const SUBTREE: [i64; 4] = [2, 3, 4, 5];
const OLD_PATH: &str = "/home/drafts/letters/bank";
const NEW_PATH: &str = "/home/archive/letters/bank";

/// Makes each `COMMIT` of a folder take an advisory lock.
const COMMIT_TRIGGER: &str = "
    CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON example_folder
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait_for_test()";
const BLOCK_COMMIT: &str = "SELECT pg_advisory_xact_lock(1)";
const BLOCK_DEEPEST_LEVEL: &str = "SELECT FROM example_folder WHERE id = 4 FOR UPDATE";

/// Two processes, each with its own client and pool. The reader has cached the subtree.
struct Fleet {
    reader: Tree,
    writer: Tree,
    observer: Client,
    /// The test's own connections, which have no timeouts.
    control: PgPool,
    database_url: String,
    _database: Arc<Service>,
    redis: Server,
}

/// A write that waits in the database until `blocker` ends.
struct BlockedWrite {
    caller: JoinHandle<Result<()>>,
    blocker: PgTransaction<'static>,
}

impl Fleet {
    async fn start() -> Result<Self> {
        let database = Arc::new(Service::postgres());
        Self::start_in(database.url(), database).await
    }

    async fn start_in(database_url: String, database: Arc<Service>) -> Result<Self> {
        let redis = Server::start();
        let connect = || Client::connect(redis.url());
        let fleet = Self {
            reader: Tree::new(&connect().await?, PgPool::connect(&database_url).await?),
            writer: Tree::new(&connect().await?, PgPool::connect(&database_url).await?),
            observer: connect().await?,
            control: PgPool::connect(&database_url).await?,
            database_url,
            _database: database,
            redis,
        };
        raw_sql(SCHEMA).execute(&fleet.control).await?;
        raw_sql(COMMIT_TRIGGER).execute(&fleet.control).await?;
        assert_eq!(fleet.count_stale().await?, 0);
        Ok(fleet)
    }

    async fn block<F>(&self, statement: &str, write: fn(Tree) -> F) -> Result<BlockedWrite>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let mut blocker = self.control.begin().await?;
        raw_sql(statement).execute(&mut *blocker).await?;
        let caller = tokio::spawn(write(self.writer.clone()));
        poll_until("the write to block", async || {
            let is_blocked = "SELECT EXISTS (SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
                WHERE NOT granted AND datname = current_database())";
            Ok(query_scalar(is_blocked).fetch_one(&self.control).await?)
        })
        .await?;
        Ok(BlockedWrite { caller, blocker })
    }

    /// Unblocks the write once a lookup of each path has either returned or queued behind it.
    async fn look_up_and_unblock(&self, blocker: PgTransaction<'_>) -> Result<()> {
        let mut lookups = Vec::new();
        for id in SUBTREE {
            let reader = self.reader.clone();
            let lookup = tokio::spawn(async move { reader.path(id).await });
            poll_until("the lookup to return or queue", async || {
                let locks = self.observer.inspect(&format!("example-paths:{id}")).await?;
                Ok(lookup.is_finished() || locks.iter().any(|lock| !lock.waiters.is_empty()))
            })
            .await?;
            lookups.push(lookup);
        }
        blocker.rollback().await?;
        for lookup in lookups {
            with_timeout("the lookup", lookup).await??;
        }
        Ok(())
    }

    /// Waits for any transaction that has changed the row.
    async fn stored_path(&self, id: i64) -> Result<String> {
        let select = format!("{PATH} FOR SHARE");
        let path = query_scalar(&select).bind(id).fetch_one(&self.control);
        Ok(with_timeout_after("the transaction to end", IDLE_LIMIT, path).await?)
    }

    async fn count_stale(&self) -> Result<usize> {
        let mut count = 0;
        for id in SUBTREE {
            count += usize::from(self.stored_path(id).await? != self.reader.path(id).await?);
        }
        Ok(count)
    }
}

async fn poll_until(what: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let polling = async {
        while !condition().await? {
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    };
    with_timeout(what, polling).await
}

async fn rename(tree: Tree) -> Result<()> {
    tree.rename(RENAMED, "archive").await
}

/// The mistake that "Writing by hand" warns of, and that `transaction` refuses.
async fn rename_with_a_key_per_level(tree: Tree) -> Result<()> {
    async fn update_paths(tree: &Tree, tx: &mut PgTransaction<'_>, id: i64) -> Result<()> {
        let level = async |_| {
            query(SET_PATH).bind(id).execute(&mut **tx).await?;
            for child in query_scalar(CHILDREN).bind(id).fetch_all(&mut **tx).await? {
                Box::pin(update_paths(tree, tx, child)).await?;
            }
            Ok(())
        };
        tree.paths.write(&id).call(level).await
    }

    let lock = tree.lock.clone();
    let transaction = async move |_| {
        let mut tx = tree.pool.begin().await?;
        query(SET_NAME).bind(RENAMED).bind("archive").execute(&mut *tx).await?;
        update_paths(&tree, &mut tx, RENAMED).await?;
        Ok(tx.commit().await?)
    };
    lock.call_to_completion(transaction).await
}

async fn stale_after_a_slow_commit<F>(write: fn(Tree) -> F) -> Result<usize>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let fleet = Fleet::start().await?;
    let write = fleet.block(BLOCK_COMMIT, write).await?;
    fleet.reader.paths.clear_locally(); // so that it loads the old paths during the commit
    fleet.look_up_and_unblock(write.blocker).await?;
    with_timeout("the write", write.caller).await??;
    assert_eq!(fleet.stored_path(DEEPEST).await?, NEW_PATH);
    fleet.count_stale().await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn deferred_invalidations_leave_no_path_stale() -> Result<()> {
    assert_eq!(stale_after_a_slow_commit(rename).await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_per_level_leaves_every_path_stale() -> Result<()> {
    let stale = stale_after_a_slow_commit(rename_with_a_key_per_level).await?;
    assert_eq!(stale, SUBTREE.len());
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn loss_within_the_recursion_rolls_every_level_back() -> Result<()> {
    let fleet = Fleet::start().await?;
    let write = fleet.block(BLOCK_DEEPEST_LEVEL, rename).await?;
    let locks = fleet.observer.inspect("example-tree").await?;
    fleet.observer.force_release(&locks[0]).await?;
    let error = with_timeout("the write", write.caller).await?.unwrap_err();
    let is_interrupted = matches!(error.downcast_ref(), Some(LockError::Interrupted { .. }));
    assert!(is_interrupted, "{error:#}");

    fleet.look_up_and_unblock(write.blocker).await?;
    assert_eq!(fleet.stored_path(RENAMED).await?, "/home/drafts");
    assert_eq!(fleet.count_stale().await?, 0);

    rename(fleet.writer.clone()).await?;
    assert_eq!(fleet.reader.path(DEEPEST).await?, NEW_PATH);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn stale_holder_changes_nothing() -> Result<()> {
    let fleet = Fleet::start().await?;
    let later_holder = query("INSERT INTO lockwright_fence VALUES ('example-tree', $1)");
    later_holder.bind(i64::MAX).execute(&fleet.control).await?;
    let error = rename(fleet.writer.clone()).await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::RolledBack { .. }), "{error}");
    assert_eq!(fleet.stored_path(DEEPEST).await?, OLD_PATH);
    Ok(())
}

#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn program_prints_the_new_path_with_locks_in_memory_and_in_redis() -> Result<()> {
    let (database, redis) = (Service::postgres(), Server::start());
    for arguments in [&[][..], &["--url", &redis.url()]] {
        let output = Command::new(env!("CARGO_BIN_EXE_folder_tree"))
            .args(arguments)
            .env("DATABASE_URL", database.url())
            .output()?;
        assert!(output.status.success(), "{output:?}");
        assert_eq!(
            String::from_utf8(output.stdout)?,
            format!("before the rename: {OLD_PATH}\nafter the rename: {NEW_PATH}\n")
        );
    }
    Ok(())
}

/// A doctest could not use sqlx, so the block is marked `rs`.
#[test]
fn guide_quotes_the_example() {
    let guide = include_str!("../../docs/reentrancy.md");
    let blocks: Vec<_> = guide.split("```rs\n").skip(1).collect();
    assert_eq!(blocks.len(), 1);
    let (quote, _) = blocks[0].split_once("```").expect("the end of the block");
    assert!(include_str!("../../examples/sqlx/folder_tree.rs").contains(quote));
}
