//! A recursion that writes, on sqlx. Renaming a folder rewrites the paths below it in one transaction,
//! and every process caches those paths.
//!
//! With sqlx, a cancelled `begin` can return its connection to the pool within a transaction, and
//! later writes on it are then lost. Always call `begin` in a task, as this example does.
//!
//! It replaces the tables `example_folder` and `example_folder_fence`. The locks are in memory, unless
//! you add `-- --url redis://127.0.0.1`. Run it in a clone of the repository:
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@127.0.0.1/postgres cargo run -p folder_tree
//! ```

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use lockwright::{Client, Held, KeyedCache, Lock};
use sqlx::postgres::PgConnectOptions;
use sqlx::{PgPool, PgTransaction, query, query_scalar, raw_sql};
use tokio::time::timeout;

#[path = "../support/mod.rs"]
mod support;

/// Creates the tables, with five folders.
pub const SCHEMA: &str = "
    DROP TABLE IF EXISTS example_folder, example_folder_fence;
    CREATE TABLE example_folder (
        id BIGINT PRIMARY KEY,
        parent BIGINT REFERENCES example_folder,
        name TEXT NOT NULL,
        path TEXT NOT NULL
    );
    INSERT INTO example_folder VALUES
        (1, NULL, 'home', '/home'),
        (2, 1, 'drafts', '/home/drafts'),
        (3, 2, 'letters', '/home/drafts/letters'),
        (4, 3, 'bank', '/home/drafts/letters/bank'),
        (5, 2, 'talks', '/home/drafts/talks');
    CREATE TABLE example_folder_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL)";

pub const PATH: &str = "SELECT path FROM example_folder WHERE id = $1";
pub const CHILDREN: &str = "SELECT id FROM example_folder WHERE parent = $1";
const SUBTREE: &str = "
    WITH RECURSIVE subtree AS (
        SELECT id FROM example_folder WHERE id = $1
        UNION SELECT child.id FROM example_folder child JOIN subtree ON child.parent = subtree.id
    ) SELECT id FROM subtree";
pub const SET_NAME: &str = "UPDATE example_folder SET name = $2 WHERE id = $1";
pub const SET_PATH: &str = "
    UPDATE example_folder folder
    SET path = concat((SELECT path FROM example_folder WHERE id = folder.parent), '/', name)
    WHERE id = $1";

/// Longer than a write waits for the cache of a crashed process.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Ends a write whose database has gone silent, which `statement_timeout` cannot.
const WRITE_LIMIT: Duration = Duration::from_secs(8);
/// Lets `close` wait for a whole rename: its query, its wait for the keys, and its transaction.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(30);
/// Limits how long a path is stale if a connection breaks during a `COMMIT`.
const MAX_AGE: Duration = Duration::from_secs(300);

/// The state of one process.
#[derive(Clone)]
pub struct Tree {
    /// Every change to the tree holds this lock.
    pub lock: Lock,
    pub paths: KeyedCache<i64, String>,
    pub pool: PgPool,
}

impl Tree {
    /// Creates the pool and the cache, which clones share.
    pub async fn connect(client: &Client, database_url: &str) -> Result<Self> {
        let options = database_url.parse::<PgConnectOptions>()?.options([
            // Ends a write that is blocked in the database, which would keep the tree locked.
            ("statement_timeout", "5s"),
            // Unlocks the fence's row if this host goes silent.
            ("idle_in_transaction_session_timeout", "10s"),
        ]);
        Ok(Self {
            lock: client.lock("example-tree").timeout(TIMEOUT),
            paths: client.cache("example-paths", 10_000).max_age(MAX_AGE).keyed(),
            pool: PgPool::connect_with(options).await?,
        })
    }

    /// Queries the database only on a miss.
    pub async fn path(&self, id: i64) -> Result<String> {
        let pool = self.pool.clone();
        let load = async move || {
            let select = query_scalar(PATH).bind(id).fetch_one(&pool);
            anyhow::Ok(timeout(TIMEOUT, select).await??)
        };
        Ok(self.paths.get_with(&id, load).await?.to_string())
    }
}

impl Tree {
    /// Takes every lock before the transaction begins. After an error, it may have committed.
    pub async fn rename(&self, id: i64, name: String) -> Result<()> {
        let tree = self.clone();
        let work = async move |held: Held| {
            // The keys are known only under the tree's lock.
            let subtree = query_scalar(SUBTREE).bind(id).fetch_all(&tree.pool);
            let ids: Vec<i64> = timeout(WRITE_LIMIT, subtree).await??;
            ensure!(!ids.is_empty(), "folder {id} does not exist");
            let keys = tree.paths.write_all(ids).timeout(TIMEOUT);
            let write = tree.store_name(held, id, name);
            keys.call_to_completion(async |_| timeout(WRITE_LIMIT, write).await?).await
        };
        self.lock.call_to_completion(work).await
    }

    /// Runs the transaction, starting with its fence.
    async fn store_name(self, held: Held, id: i64, name: String) -> Result<()> {
        // Always in a task: if a timeout cancels sqlx's `begin`, later writes can be lost.
        let pool = self.pool.clone();
        let mut tx = tokio::spawn(async move { pool.begin().await }).await??;
        let upsert = "INSERT INTO example_folder_fence AS fence (name, token) VALUES ($1, $2)
            ON CONFLICT (name) DO UPDATE SET token = $2 WHERE fence.token <= $2";
        let fenced = query(upsert).bind(held.name()).bind(held.token()).execute(&mut *tx).await?;
        ensure!(fenced.rows_affected() == 1, "a later holder has written");
        query(SET_NAME).bind(id).bind(name).execute(&mut *tx).await?;
        self.update_paths(&mut tx, id).await?;
        Ok(tx.commit().await?)
    }

    /// Re-enters the tree's lock at each level, and borrows the transaction.
    async fn update_paths(&self, tx: &mut PgTransaction<'_>, id: i64) -> Result<()> {
        let level = async |_| {
            query(SET_PATH).bind(id).execute(&mut **tx).await?;
            for child in query_scalar(CHILDREN).bind(id).fetch_all(&mut **tx).await? {
                Box::pin(self.update_paths(tx, child)).await?;
            }
            Ok(())
        };
        self.lock.call(level).await
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let database_url = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;

    // Each client stands in for a process.
    let connect = || Client::connect(support::url()).unavailable_after(UNAVAILABLE_AFTER);
    let (web_client, admin_client) = (connect().await?, connect().await?);
    let web = Tree::connect(&web_client, &database_url).await?;
    let admin = Tree::connect(&admin_client, &database_url).await?;
    raw_sql(SCHEMA).execute(&admin.pool).await?;

    println!("before the rename: {}", web.path(4).await?);
    admin.rename(2, "archive".to_owned()).await?;
    println!("after the rename: {}", web.path(4).await?);

    tokio::join!(web_client.close(), admin_client.close());
    Ok(())
}
