//! Any number of clients with the default settings, on a server of finite capacity.
//!
//! Unlike `transport`, this network draws no random numbers for a request. So one more request changes
//! a run only by the time that it takes, and the counts of two versions can be compared.

mod backend;
mod client;
mod connection;
mod listings;
mod numbering;
mod rows;
mod server;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

pub use self::client::{Client, Outcome, work};
use self::listings::ListingGate;
use self::rows::Rows;
use self::server::Server;
pub use self::server::Speed;
use crate::engine::MIN_WINDOW;
use crate::protocol::{Event, LostWrites};

/// Round trips.
pub const NEAR: Duration = Duration::from_millis(1);
pub const FAR: Duration = Duration::from_millis(100);

/// The default settings.
pub const LEASE: Duration = Duration::from_secs(30);
pub const UNAVAILABLE_AFTER: Duration = Duration::from_secs(10);

const CLIENT_PREFIX: &str = "client-";

pub struct Fleet {
    pub server: Server,
    pub rows: Arc<Rows>,
    pub listings: ListingGate,
    /// For the clients that start from now on.
    pub min_cache_window: u32,
    round_trip: Duration,
    clients: Mutex<Vec<Client>>,
}

impl Fleet {
    pub fn new(round_trip: Duration) -> Self {
        Self {
            server: Server::start(),
            rows: Arc::default(),
            listings: ListingGate::default(),
            min_cache_window: MIN_WINDOW,
            round_trip,
            clients: Mutex::default(),
        }
    }

    /// Starts a client.
    pub fn client(&self) -> Client {
        let mut clients = self.clients.lock().unwrap();
        let client = Client::connect(self, format!("{CLIENT_PREFIX}{:04}", clients.len()));
        clients.push(client.clone());
        client
    }

    pub fn clients(&self, count: usize) -> Vec<Client> {
        (0..count).map(|_| self.client()).collect()
    }

    /// Starts clients that have cached the first `entries` keys.
    pub async fn warm_clients(&self, count: usize, entries: usize) -> Vec<Client> {
        let clients = self.clients(count);
        for client in &clients {
            client.page(0..entries).await.expect("an idle server fills a cache");
        }
        clients
    }

    /// Cuts every connection, and restores it after `outage`.
    pub async fn reconnect(&self, outage: Duration) {
        let clients = self.all();
        clients.iter().for_each(|client| client.connection.cut());
        sleep(outage).await;
        clients.iter().for_each(|client| client.connection.restore());
    }

    /// Moves every client to a new primary, which has all the data.
    pub async fn fail_over(&self, outage: Duration) {
        self.reconnect(outage).await;
        self.all().iter().for_each(|client| {
            client.connection.report(Event::PrimaryChanged(LostWrites::Unknown))
        });
    }

    pub async fn close(&self) {
        join_all(self.all().iter().map(Client::close)).await;
    }

    fn all(&self) -> Vec<Client> {
        self.clients.lock().unwrap().clone()
    }
}

/// Returns the time until the next arrival of a Poisson process.
pub fn arrival_gap(random: &mut fastrand::Rng, mean: Duration) -> Duration {
    mean.mul_f64(-(1.0 - random.f64()).ln())
}
