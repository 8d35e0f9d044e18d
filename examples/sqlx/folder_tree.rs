//! A recursion that writes, on sqlx. Renaming a folder rewrites the paths below it in one transaction,
//! and every process caches those paths.
//!
//! It replaces the schema `example_tree`. The locks are in memory, unless you add
//! `-- --url redis://127.0.0.1`. Run it in a clone of the repository:
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@127.0.0.1/postgres cargo run -p folder_tree
//! ```

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use lockwright::{Client, KeyedCache, Lock};
use sqlx::postgres::PgPoolOptions;
use sqlx::{Executor, PgConnection, PgPool, query, query_scalar};
use tokio::time::timeout;

#[path = "../support/mod.rs"]
mod support;

/// Creates the tables, with five folders.
pub const SCHEMA: &str = "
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
    CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL)";

pub const PATH: &str = "SELECT path FROM example_folder WHERE id = $1";
pub const CHILDREN: &str = "SELECT id FROM example_folder WHERE parent = $1";
pub const SET_NAME: &str = "UPDATE example_folder SET name = $2 WHERE id = $1";
pub const SET_PATH: &str = "
    UPDATE example_folder folder
    SET path = concat((SELECT path FROM example_folder WHERE id = folder.parent), '/', name)
    WHERE id = $1";

/// Limits a load, and the wait for the tree's lock.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The state of one process.
#[derive(Clone)]
pub struct Tree {
    /// Every change to the tree holds this lock.
    pub lock: Lock,
    pub paths: KeyedCache<i64, String>,
    pub pool: PgPool,
}

impl Tree {
    /// Creates the cache, which clones share.
    pub fn new(client: &Client, pool: PgPool) -> Self {
        let paths = client.cache("example-paths", 10_000);
        Self {
            lock: client.lock("example-tree").timeout(TIMEOUT),
            paths: paths.keyed(),
            pool,
        }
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
    pub async fn rename(&self, id: i64, name: &str) -> Result<()> {
        let write = self.lock.transaction(&self.pool, async |tx| {
            let renamed = query(SET_NAME).bind(id).bind(name).execute(&mut **tx).await?;
            ensure!(renamed.rows_affected() == 1, "folder {id} does not exist");
            self.update_paths(tx, id).await
        });
        write.await
    }

    /// Re-enters the tree's lock at each level, and borrows the transaction.
    async fn update_paths(&self, tx: &mut PgConnection, id: i64) -> Result<()> {
        let level = async |_| {
            query(SET_PATH).bind(id).execute(&mut *tx).await?;
            self.paths.invalidate_everywhere(&id).await?; // takes effect with the commit
            for child in query_scalar(CHILDREN).bind(id).fetch_all(&mut *tx).await? {
                Box::pin(self.update_paths(tx, child)).await?;
            }
            Ok(())
        };
        self.lock.call(level).await
    }
}

/// Connects to an empty schema, which keeps the example away from an application's fence.
async fn connect_to_own_schema() -> Result<PgPool> {
    let url = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;
    let options = PgPoolOptions::new().after_connect(|connection, _| {
        Box::pin(async { connection.execute("SET search_path = example_tree").await.map(drop) })
    });
    let pool = options.connect(&url).await?;
    pool.execute("DROP SCHEMA IF EXISTS example_tree CASCADE; CREATE SCHEMA example_tree")
        .await?;
    Ok(pool)
}

#[tokio::main]
async fn main() -> Result<()> {
    let pool = connect_to_own_schema().await?;
    pool.execute(SCHEMA).await?;

    // Each client stands in for a process.
    let web_client = Client::connect(support::url()).await?;
    let admin_client = Client::connect(support::url()).await?;
    let web = Tree::new(&web_client, pool.clone());
    let admin = Tree::new(&admin_client, pool);

    println!("before the rename: {}", web.path(4).await?);
    admin.rename(2, "archive").await?;
    println!("after the rename: {}", web.path(4).await?);

    tokio::join!(web_client.close(), admin_client.close());
    Ok(())
}
