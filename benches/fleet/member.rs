//! One instance of the application: a client, its cache, and the work that it does.

use std::iter::repeat_with;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use lockwright::{Cache, Client, ConnectError, Held};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::checker::{Checker, Resource, Row};
use crate::recorder::{Failure, Recorder};

pub const PAGE: usize = 250;
const ACCOUNTS: usize = 1000;
const QUERY_TIME: Duration = Duration::from_millis(2);
const COMMIT_TIME: Duration = Duration::from_millis(5);
const JOB_TIME: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// What all members share: their database, and the observers.
pub struct World {
    pub rows: Vec<Row>,
    accounts: Vec<Resource>,
    job_slot: Resource,
    pub checker: Checker,
    recorder: Mutex<Recorder>,
}

impl World {
    pub fn new(rows: usize) -> Arc<Self> {
        Arc::new(Self {
            rows: repeat_with(Row::default).take(rows).collect(),
            accounts: repeat_with(Resource::default).take(ACCOUNTS).collect(),
            job_slot: Resource::default(),
            checker: Checker::default(),
            recorder: Mutex::default(),
        })
    }

    pub fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.recorder.lock().expect("the recorder does not panic")
    }

    pub fn record(&self, result: Result<(), Failure>) {
        if let Err(failure) = result {
            self.recorder().on_failure(failure);
        }
    }
}

pub struct Member {
    pub client: Client,
    pub cache: Cache<u64>,
    world: Arc<World>,
    holder: OnceLock<JoinHandle<()>>,
}

impl Member {
    pub async fn connect(url: &str, world: Arc<World>) -> Result<Arc<Self>, ConnectError> {
        // The server stores the name with each entry, so it is as long as a Kubernetes pod's.
        let name = format!("storefront-6c9f7d54b8-{:05x}", fastrand::u32(..1 << 20));
        let client = Client::connect(url).name(name).await?;
        let cache = client.cache("rows", 2 * world.rows.len());
        Ok(Arc::new(Self {
            client,
            cache,
            world,
            holder: OnceLock::new(),
        }))
    }

    /// Holds a lock that nobody else wants until [`close`](Self::close), and counts its losses.
    pub async fn hold_lock(&self) -> Result<(), Failure> {
        let lock = self.client.lock(format!("shard:{}", fastrand::u64(..)));
        let (mut attempt, world) = (Ok(lock.lock().await?), self.world.clone());
        let hold = async move {
            loop {
                match attempt {
                    Ok(guard) => {
                        guard.lost().await;
                        world.recorder().on_lost_lock();
                    }
                    Err(error) => world.recorder().on_failure(Failure::from(error)),
                }
                sleep(RETRY_DELAY).await;
                attempt = lock.lock().await;
            }
        };
        self.holder.get_or_init(|| tokio::spawn(hold));
        Ok(())
    }

    pub async fn close(self) {
        if let Some(holder) = self.holder.into_inner() {
            holder.abort();
            let _ = holder.await;
        }
        self.client.close().await;
    }

    /// Caches every row, a page at a time.
    pub async fn fill(&self) -> Result<(), Failure> {
        let keys: Vec<_> = (0..self.world.rows.len()).map(|key| key.to_string()).collect();
        let load = |keys: Vec<String>| {
            let world = self.world.clone();
            let load_row = move |key: String| {
                let version = world.rows[key.parse::<usize>().expect("a row's number")].load();
                (key, version)
            };
            async { Ok::<Vec<_>, Failure>(keys.into_iter().map(load_row).collect()) }
        };
        for page in keys.chunks(PAGE) {
            self.cache.get_many_with(page, load).await?;
        }
        Ok(())
    }

    pub async fn lookup(&self, key: usize) -> Result<(), Failure> {
        let has_loaded = Arc::new(AtomicBool::new(false));
        let load = || {
            let (world, has_loaded) = (self.world.clone(), has_loaded.clone());
            async move {
                has_loaded.store(true, Relaxed);
                let version = world.rows[key].load();
                sleep(QUERY_TIME).await;
                Ok::<_, Failure>(version)
            }
        };
        let lookup = async { self.cache.get_with(&key.to_string(), load).await.map(|it| *it) };
        self.world.checker.read(&self.world.rows[key], lookup).await?;
        let lookups = &mut self.world.recorder().tally.lookups;
        lookups.served += 1;
        lookups.hits += usize::from(!has_loaded.load(Relaxed));
        Ok(())
    }

    pub async fn write(&self, key: usize) -> Result<(), Failure> {
        let world = self.world.clone();
        let commit = move |_| async move {
            sleep(COMMIT_TIME).await;
            Ok::<_, Failure>(world.rows[key].commit())
        };
        let version = self.cache.write(&key.to_string()).call_to_completion(commit).await?;
        self.world.rows[key].acknowledge(version);
        Ok(())
    }

    /// Changes every row without its lock, as a migration would, and then clears all caches.
    pub async fn migrate(&self) -> Result<(), Failure> {
        let versions: Vec<_> = self.world.rows.iter().map(Row::commit).collect();
        self.cache.clear_everywhere().await?;
        for (row, version) in self.world.rows.iter().zip(versions) {
            row.acknowledge(version);
        }
        Ok(())
    }

    /// Runs a job under the fleet's one fair lock.
    pub async fn job(&self) -> Result<(), Failure> {
        let work = |held| self.occupy(&self.world.job_slot, held, JOB_TIME);
        self.client.fair_lock("jobs").call(work).await
    }

    /// Locks an account and its ledger, and re-enters the account.
    pub async fn nested(&self) -> Result<(), Failure> {
        let number = fastrand::usize(..ACCOUNTS);
        let account = self.client.lock(format!("account:{number}"));
        let ledger = self.client.lock(format!("ledger:{number}"));
        let work = |held| self.occupy(&self.world.accounts[number], held, QUERY_TIME);
        account.call(|_| ledger.call(|_| account.call(work))).await
    }

    async fn occupy(&self, resource: &Resource, held: Held, time: Duration) -> Result<(), Failure> {
        self.world.checker.occupy(resource, held.token(), sleep(time)).await;
        Ok(())
    }
}
