// Both builds share a fair queue through outages, while a fleet is upgraded and rolled back. Included
// by `rolling_upgrade.rs`.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use support::progress::try_join_steadily;
use support::proxy::Proxy;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::Build::{Current, Released};

const RUNNERS: usize = 4;
const JOBS_PER_RUNNER: usize = 2;

/// The build of each runner. The operator has that of the first.
const STAGES: [[Build; RUNNERS]; 5] = [
    [Released; RUNNERS],
    [Released, Current, Released, Current],
    [Current; RUNNERS],
    [Current, Released, Current, Released],
    [Released; RUNNERS],
];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Build {
    Released,
    Current,
}

enum Client {
    Released(released::Client),
    Current(lockwright::Client),
}

/// Evaluates `$body` with the client of either build.
macro_rules! with_either {
    ($client:expr, $name:ident => $body:expr) => {
        match $client {
            Client::Released($name) => $body,
            Client::Current($name) => $body,
        }
    };
}

impl Client {
    async fn connect(build: Build, url: &str) -> Result<Self> {
        let url = format!("{url}?unavailable_after=10min");
        Ok(match build {
            Released => Self::Released(released::Client::connect(url).await?),
            Current => Self::Current(lockwright::Client::connect(url).await?),
        })
    }

    /// Returns a guard.
    async fn acquire(&self) -> Result<Box<dyn Any>> {
        with_either!(self, it => Ok(Box::new(with_timeout("the lock", it.fair_lock("a").lock()).await?)))
    }

    async fn wait_for_waiters(&self, count: usize) {
        with_either!(self, it => wait_for_waiters!(it, "a", count).await);
    }

    fn submit(&self, job: usize, resource: Arc<Resource>) -> JoinHandle<Result<()>> {
        with_either!(self, it => {
            let lock = it.fair_lock("a");
            tokio::spawn(lock.call_to_completion(move |held| resource.write(job, held.token())))
        })
    }
}

#[derive(Default)]
struct Resource {
    is_in_use: AtomicBool,
    token: AtomicI64,
    order: Mutex<Vec<usize>>,
}

impl Resource {
    async fn write(self: Arc<Self>, job: usize, token: i64) -> Result<()> {
        ensure!(!self.is_in_use.swap(true, SeqCst), "two holders");
        let previous = self.token.swap(token, SeqCst);
        ensure!(token > previous, "token {token} follows {previous}");
        self.order.lock().unwrap().push(job);
        sleep(Duration::from_millis(10)).await;
        self.is_in_use.store(false, SeqCst);
        Ok(())
    }
}

struct Runner {
    build: Build,
    client: Client,
    link: Proxy,
}

impl Runner {
    async fn start(build: Build, server: &Server) -> Result<Self> {
        let link = Proxy::to(server.port());
        let client = Client::connect(build, &link.url()).await?;
        Ok(Self {
            build,
            client,
            link,
        })
    }
}

struct Fleet {
    server: Server,
    runners: Vec<Runner>,
    /// Holds the lock while the runners queue, and is never cut off.
    operator: Client,
    resource: Arc<Resource>,
    /// They are dealt to the runners in turn.
    jobs: Vec<JoinHandle<Result<()>>>,
}

impl Fleet {
    async fn start() -> Result<Self> {
        let (server, mut runners) = (Server::start(), Vec::new());
        for _ in 0..RUNNERS {
            runners.push(Runner::start(Released, &server).await?);
        }
        Ok(Self {
            operator: Client::connect(Released, &server.url()).await?,
            server,
            runners,
            resource: Arc::default(),
            jobs: Vec::new(),
        })
    }

    async fn deploy(&mut self, builds: [Build; RUNNERS]) -> Result<()> {
        for (runner, build) in self.runners.iter_mut().zip(builds) {
            if runner.build != build {
                with_either!(&runner.client, it => it.close().await);
                *runner = Runner::start(build, &self.server).await?;
            }
        }
        with_either!(&self.operator, it => it.close().await);
        self.operator = Client::connect(builds[0], &self.server.url()).await?;
        Ok(())
    }

    /// Leaves the lock free, with jobs in its queue whose runners are cut off.
    async fn queue_jobs_and_disconnect(&mut self) -> Result<()> {
        let _guard = self.operator.acquire().await?;
        for job in 0..RUNNERS * JOBS_PER_RUNNER {
            let client = &self.runners[job % RUNNERS].client;
            self.jobs.push(client.submit(job, self.resource.clone()));
            self.operator.wait_for_waiters(self.jobs.len()).await;
        }
        for runner in &self.runners {
            runner.link.refuse(true);
            runner.link.disconnect();
        }
        let mut admin = self.server.connection();
        let is_operator_alone =
            || admin.ok(&["PUBSUB", "CHANNELS", "*:wake:*-*"]).items().len() == 1;
        eventually("the disconnects", is_operator_alone).await;
        Ok(())
    }

    /// The operator passes any waiters that are still queued, and holds the lock until all are back.
    /// So the order does not depend on how fast they return.
    async fn reconnect_out_of_order(&self) -> Result<()> {
        let _guard = self.operator.acquire().await?;
        self.operator.wait_for_waiters(0).await;
        for (earlier, runner) in [1, 0, 2, 3].into_iter().enumerate() {
            self.runners[runner].link.refuse(false);
            self.operator.wait_for_waiters((earlier + 1) * JOBS_PER_RUNNER).await;
        }
        Ok(())
    }

    /// Waits until every job has succeeded, and returns their order.
    async fn drain(&mut self) -> Result<Vec<usize>> {
        try_join_steadily(self.jobs.drain(..).map(async |job| job.await?)).await?;
        let order = std::mem::take(&mut *self.resource.order.lock().unwrap());
        ensure!(order.len() == RUNNERS * JOBS_PER_RUNNER, "ran {order:?}");
        Ok(order)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_waiters_that_rejoin_keep_their_order() -> Result<()> {
    let mut fleet = Fleet::start().await?;
    for builds in STAGES {
        fleet.deploy(builds).await?;
        fleet.queue_jobs_and_disconnect().await?;
        fleet.reconnect_out_of_order().await?;
        let order = fleet.drain().await?;
        ensure!(order.is_sorted(), "{builds:?} ran {order:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_that_rejoin_keep_their_order_through_data_loss() -> Result<()> {
    let mut fleet = Fleet::start().await?;
    for builds in STAGES {
        fleet.deploy(builds).await?;
        fleet.queue_jobs_and_disconnect().await?;
        fleet.server.restart();
        fleet.reconnect_out_of_order().await?;
        let order = fleet.drain().await?;
        ensure!(order.is_sorted(), "{builds:?} ran {order:?}");
    }
    Ok(())
}

/// With no holder, a waiter of the current build starts a grace period, which the released script
/// meets too. On a slow machine, a runner can miss that period, so the order is not checked.
#[tokio::test(flavor = "multi_thread")]
async fn free_lock_serves_both_builds_after_data_loss() -> Result<()> {
    let mut fleet = Fleet::start().await?;
    for builds in STAGES {
        fleet.deploy(builds).await?;
        fleet.queue_jobs_and_disconnect().await?;
        fleet.server.restart();
        if let Some(first) = fleet.runners.iter().rfind(|it| it.build == Current) {
            first.link.refuse(false);
            let mut admin = fleet.server.connection();
            let has_returned = || {
                admin.ok(&["EXISTS", "lockwright:{a}:queue"]).int() == 1
                    || fleet.jobs.iter().any(JoinHandle::is_finished)
            };
            eventually("the first waiter", has_returned).await;
        }
        fleet.runners.iter().for_each(|runner| runner.link.refuse(false));
        fleet.drain().await?;
    }
    Ok(())
}
