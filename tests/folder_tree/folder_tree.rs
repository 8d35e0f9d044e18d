//! The recursive write of `docs/reentrancy.md`, with its data in PostgreSQL and its locks in Redis.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use example::{CHILDREN, PATH, SCHEMA, SET_NAME, SET_PATH, Tree};
use lockwright::{Client, LockError};
use sqlx::{PgPool, PgTransaction, query, query_scalar, raw_sql};
use support::server::Server;
use support::service::Service;
use support::time::{eventually, with_timeout, with_timeout_after};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::error::Elapsed;
use tokio::time::sleep;

#[allow(dead_code, reason = "`main` runs as a program")]
#[path = "../../examples/sqlx/folder_tree.rs"]
mod example;
mod rows;

const WRITE_LIMIT: Duration = Duration::from_secs(8);
const IDLE_LIMIT: Duration = Duration::from_secs(10);

const RENAMED: i64 = 2;
const DEEPEST: i64 = 4;
const SUBTREE: [i64; 4] = [2, 3, 4, 5];
const OLD_PATH: &str = "/home/drafts/letters/bank";
const NEW_PATH: &str = "/home/archive/letters/bank";

/// Makes each `COMMIT` of a folder take an advisory lock.
const COMMIT_TRIGGER: &str = "
    CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql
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
    database: Arc<Service>,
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
            reader: Tree::connect(&connect().await?, &database_url).await?,
            writer: Tree::connect(&connect().await?, &database_url).await?,
            observer: connect().await?,
            control: PgPool::connect(&database_url).await?,
            database_url,
            database,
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
    tree.rename(RENAMED, "archive".to_owned()).await
}

/// The mistake that the guide warns of.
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
    fleet.look_up_and_unblock(write.blocker).await?;
    with_timeout("the write", write.caller).await??;
    assert_eq!(fleet.stored_path(DEEPEST).await?, NEW_PATH);
    fleet.count_stale().await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn keys_around_the_transaction_leave_no_path_stale() -> Result<()> {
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
    let later_holder = query("INSERT INTO example_folder_fence VALUES ('example-tree', $1)");
    later_holder.bind(i64::MAX).execute(&fleet.control).await?;
    let error = rename(fleet.writer.clone()).await.unwrap_err();
    assert_eq!(error.to_string(), "a later holder has written");
    assert_eq!(fleet.stored_path(DEEPEST).await?, OLD_PATH);
    Ok(())
}

/// A link to the database that delays the first `BEGIN` until the test lets it pass.
#[derive(Default)]
struct BeginGate {
    has_stopped: AtomicBool,
    opened: Notify,
}

impl BeginGate {
    async fn serve(self: Arc<Self>, listener: TcpListener, database_port: u16) -> Result<()> {
        loop {
            let (client, _) = listener.accept().await?;
            let server = TcpStream::connect(("127.0.0.1", database_port)).await?;
            tokio::spawn(self.clone().forward(client, server));
        }
    }

    async fn forward(self: Arc<Self>, client: TcpStream, server: TcpStream) -> Result<()> {
        let (mut requests, mut to_client) = client.into_split();
        let (mut replies, mut to_server) = server.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut replies, &mut to_client).await });
        let mut buffer = [0; 4096];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            let request = &buffer[..length];
            if request.ends_with(b"BEGIN\0") && !self.has_stopped.swap(true, SeqCst) {
                self.opened.notified().await;
            }
            to_server.write_all(request).await?;
        }
        Ok(())
    }
}

/// sqlx can return a connection to the pool within its transaction if `begin` is cancelled.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn timeout_during_begin_loses_no_later_write() -> Result<()> {
    let fleet = Fleet::start().await?;
    let (gate, listener) = (
        Arc::<BeginGate>::default(),
        TcpListener::bind("127.0.0.1:0").await?,
    );
    let url = fleet.database.url_at(listener.local_addr()?.port());
    tokio::spawn(gate.clone().serve(listener, fleet.database.port()));
    let in_memory = Client::connect("memory://").await?; // its leases follow the paused clock
    let writer = Tree::connect(&in_memory, &url).await?;

    let caller = tokio::spawn(rename(writer.clone()));
    eventually("the BEGIN", || gate.has_stopped.load(SeqCst)).await;
    tokio::time::pause();
    let result = with_timeout_after("the write", WRITE_LIMIT, caller).await?;
    assert!(result.unwrap_err().is::<Elapsed>());
    tokio::time::resume();
    gate.opened.notify_one();

    // Write once on each of the pool's connections.
    let pool = &writer.pool;
    eventually("idle connections", || {
        pool.num_idle() == pool.size() as usize
    })
    .await;
    let mut connections = Vec::new();
    for id in 100..100 + i64::from(pool.size()) {
        let mut connection = pool.acquire().await?;
        let insert = query("INSERT INTO example_folder VALUES ($1, NULL, 'new', '/new')");
        insert.bind(id).execute(&mut *connection).await?;
        connections.push(connection);
    }
    assert!(!connections.is_empty());
    let stored = query("SELECT FROM example_folder WHERE name = 'new'");
    assert_eq!(
        stored.fetch_all(&fleet.control).await?.len(),
        connections.len()
    );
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
