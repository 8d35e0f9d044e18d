//! The page's program on MariaDB. `scripts/nightly mysql` runs the same tests on MySQL.

mod caches;
mod rows;
mod rules;

use std::sync::LazyLock;

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use support::failures::Failure;
use support::mysql::Admin;
use support::service::{Service, StaticService};
use support::time::with_timeout;
use tokio::sync::oneshot;

use super::*;
use crate::pages::read;
use crate::parcel::{Shipping, step_runs};

/// One process.
#[derive(Clone)]
struct Host {
    client: Client,
    pool: Pool,
    shipped: KeyedCache<i64, bool>,
}

impl Host {
    fn new(client: Client, database_url: &str) -> Result<Self> {
        Ok(Self {
            shipped: client.cache("shipped", 10).keyed(),
            // The server's socket would bypass the network that a test can cut.
            pool: create_write_pool(&format!("{database_url}?prefer_socket=false"))?,
            client,
        })
    }

    async fn connect(locks_url: &str, database_url: &str) -> Result<Self> {
        Self::new(Client::connect(locks_url).await?, database_url)
    }

    /// The job's queue has the name of the plain write's lock.
    fn ship(&self, form: Form, id: i64) -> BoxFuture<'static, Result<()>> {
        let Self {
            client,
            pool,
            shipped,
        } = self.clone();
        match form {
            Form::Plain => async move { ship(&client, pool, id).await }.boxed(),
            Form::Job => {
                let turn = async move |held| run_oldest(pool, shipped, held).await.map(drop);
                client.fair_lock(format!("parcel:{id}")).call_to_completion(turn).boxed()
            }
        }
    }
}

/// One parcel in a database of its own, on a server that the tests share.
struct Parcel {
    id: i64,
    url: String,
    admin: Admin,
}

impl Parcel {
    async fn create() -> Result<Self> {
        static SHARED: LazyLock<StaticService> = LazyLock::new(|| Service::mysql().until_exit());
        let (server, id) = (&SHARED.service, fastrand::i64(0..i64::MAX));
        let page = read("docs/writing-by-hand.md");
        let fence = page.split("```").find_map(|block| block.strip_prefix("sql\n"));
        let fence = fence.context("no table")?;
        let schema = format!(
            "CREATE DATABASE case_{id}; USE case_{id};
            CREATE TABLE parcel (id BIGINT PRIMARY KEY, shipped BOOL NOT NULL);
            INSERT INTO parcel VALUES ({id}, false);
            CREATE TABLE shipment (id BIGINT PRIMARY KEY, parcel BIGINT NOT NULL);
            INSERT INTO shipment VALUES (1, {id})"
        );
        let mut admin = Admin::connect(server).await;
        for statement in schema.split(';').chain([fence]) {
            admin.execute(statement).await;
        }
        let url = server.url().replace("/app", &format!("/case_{id}"));
        Ok(Self { id, url, admin })
    }

    fn lock_name(&self) -> String {
        format!("parcel:{}", self.id)
    }

    async fn is_shipped(&mut self) -> bool {
        self.admin.get("SELECT shipped FROM parcel").await
    }

    /// Waits until another session of this database runs a statement that starts with `text`.
    async fn until_running(&mut self, text: &str) {
        let running = format!(
            "EXISTS (SELECT 1 FROM information_schema.processlist
                WHERE db = database() AND info LIKE '{text}%')"
        );
        self.admin.wait_until(&running).await;
    }

    /// Lets the first write, which awaits `reply`, commit once `second` waits at the fence.
    async fn overlap_at_the_fence(
        &mut self,
        second: impl Future<Output = Result<()>>,
        reply: oneshot::Sender<Failure>,
    ) -> Result<()> {
        assert!(!self.is_shipped().await);
        let overlap = async {
            self.until_running("INSERT INTO fence").await;
            drop(reply);
            Ok(())
        };
        tokio::try_join!(with_timeout("the retry", second), overlap)?;
        assert!(self.is_shipped().await);
        assert_eq!(step_runs(self.id), 1);
        Ok(())
    }
}
