//! One parcel in a database of its own, and the courier that the guide's write calls.

use std::collections::BTreeMap;
use std::sync::Mutex;

use support::database::{connect, create_database, create_tables};
use support::failures::Failure;
use support::service::Service;
use support::time::eventually;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::*;

/// By the parcel's ID, because the tests share a process.
static PICKUPS: Mutex<BTreeMap<i64, Pickup>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Pickup {
    calls: usize,
    next_reply: Option<oneshot::Receiver<Failure>>,
}

fn with_pickup<T>(id: i64, action: impl FnOnce(&mut Pickup) -> T) -> T {
    action(PICKUPS.lock().unwrap().entry(id).or_default())
}

pub async fn order_pickup(id: i64) -> Result<()> {
    with_pickup(id, |pickup| pickup.calls += 1);
    if let Some(reply) = with_pickup(id, |pickup| pickup.next_reply.take())
        && let Ok(failure) = reply.await
    {
        failure.strike_work(WRITE_LIMIT).await?;
    }
    Ok(())
}

/// A write that has updated the parcel, and waits for the courier.
pub struct Shipping {
    pub caller: JoinHandle<Result<()>>,
    /// Drop this to let the courier succeed.
    pub reply: oneshot::Sender<Failure>,
}

pub struct Parcel {
    pub id: i64,
    pub url: String,
    pub database: tokio_postgres::Client,
}

impl Parcel {
    pub async fn create(postgres: &Service) -> Result<Self> {
        Self::create_in(create_database(postgres).await?).await
    }

    pub async fn create_in(url: String) -> Result<Self> {
        let (id, database) = (fastrand::i64(0..), connect(&url).await?);
        create_tables(&database, &["writing.md"]).await?;
        let table = format!("CREATE TABLE parcel AS SELECT {id}::bigint AS id, false AS shipped");
        database.batch_execute(&table).await?;
        Ok(Self { id, url, database })
    }

    pub fn lock_name(&self) -> String {
        format!("parcel:{}", self.id)
    }

    pub async fn ship(&self, client: &Client) -> Result<()> {
        ship(client, Pool::new(&self.url)?, self.id).await
    }

    pub async fn start_shipping(&self, client: &Client, pool: &Pool) -> Shipping {
        let (client, pool, id) = (client.clone(), pool.clone(), self.id);
        let (reply, next_reply) = oneshot::channel();
        with_pickup(id, |pickup| pickup.next_reply = Some(next_reply));
        let caller = tokio::spawn(async move { ship(&client, pool, id).await });
        eventually("the call to the courier", || self.courier_calls() == 1).await;
        Shipping { caller, reply }
    }

    pub fn courier_calls(&self) -> usize {
        with_pickup(self.id, |pickup| pickup.calls)
    }

    pub async fn is_shipped(&self) -> Result<bool> {
        Ok(self.database.query_one("SELECT shipped FROM parcel", &[]).await?.get(0))
    }
}
