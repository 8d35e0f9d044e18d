//! What it costs the server when many clients cache the same keys.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockwright::{Cache, Client, LockError};
use tokio::time::sleep;

use crate::Result;
use crate::support::server::Server;

/// The lease of an entry, within which each is renewed at least once.
const LONGEST_LEASE: Duration = Duration::from_secs(600);

const TASKS_PER_CLIENT: usize = 8;

struct Fleet {
    server: Server,
    clients: Vec<Client>,
    caches: Vec<Cache<u32>>,
    keys: usize,
}

pub async fn fill_and_write(keys: usize) -> Result {
    for clients in [5, 50] {
        let fleet = Fleet::start(clients, keys).await?;
        let micros = fleet.server_seconds(fleet.read_all()).await? * 1e6 / (clients * keys) as f64;
        println!("filling {clients} clients with {keys} keys: {micros:.0} µs of server time a key");
        fleet.close().await;
    }
    for (clients, writes) in [(50, 200), (500, 20)] {
        let fleet = Fleet::start(clients, 1).await?;
        fleet.read_all().await?;
        let rounds = async {
            for _ in 0..writes {
                fleet.caches[0].write("0").await?.unlock().await?;
                fleet.read_all().await?;
            }
            Ok(())
        };
        let millis = fleet.server_seconds(rounds).await? * 1e3 / f64::from(writes);
        println!("one write and {clients} reloads: {millis:.1} ms of server time");
        fleet.close().await;
    }
    Ok(())
}

pub async fn idle(keys: usize) -> Result {
    let fleet = Fleet::start(50, keys).await?;
    fleet.read_all().await?;
    let before = fleet.server.cpu_seconds();
    sleep(LONGEST_LEASE).await;
    let percent = (fleet.server.cpu_seconds() - before) * 100.0 / LONGEST_LEASE.as_secs_f64();
    let entries: usize = fleet.caches.iter().map(Cache::entry_count).sum();
    anyhow::ensure!(entries == 50 * keys, "only {entries} entries are left");
    println!("50 idle clients with {keys} keys: {percent:.2}% of a server core");
    fleet.close().await;
    Ok(())
}

impl Fleet {
    async fn start(size: usize, keys: usize) -> Result<Self> {
        let server = Server::start();
        let mut clients = Vec::new();
        for _ in 0..size {
            clients.push(Client::connect(server.url()).await?);
        }
        Ok(Self {
            caches: clients.iter().map(|it| it.cache("c", keys)).collect(),
            server,
            clients,
            keys,
        })
    }

    async fn read_all(&self) -> Result {
        let read = |cache: Cache<u32>, first: usize, end: usize| async move {
            for key in (first..end).step_by(TASKS_PER_CLIENT) {
                let load = || async { Ok::<_, LockError>(1) };
                cache.get_with(&key.to_string(), load).await?;
            }
            anyhow::Ok(())
        };
        let tasks = self.caches.iter().flat_map(|cache| {
            let firsts = 0..TASKS_PER_CLIENT.min(self.keys);
            firsts.map(move |first| tokio::spawn(read(cache.clone(), first, self.keys)))
        });
        try_join_all(tasks).await?.into_iter().collect()
    }

    async fn close(self) {
        for client in &self.clients {
            client.close().await;
        }
    }

    async fn server_seconds(&self, work: impl Future<Output = Result>) -> Result<f64> {
        let before = self.server.cpu_seconds();
        work.await?;
        Ok(self.server.cpu_seconds() - before)
    }
}
