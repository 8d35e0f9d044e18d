//! The guide's `descend` against the list of failures, each of which strikes its deepest level.

use std::cell::Cell;
use std::future::{pending, ready};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::FutureExt;
use lockwright::{Client, LockError};
use support::database::until;
use support::failover::{Failover, Route};
use support::failures::{Failure, Network, run_each};
use support::server::Server;
use support::time::{with_timeout, with_timeout_after};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{error::Elapsed, timeout};

use super::descend;

const SHORT_LEASE: Duration = Duration::from_secs(8);
const LIMIT: Duration = Duration::from_millis(100);

/// Two processes, of which the holder has a network that can fail.
struct Fleet {
    holder: Client,
    other: Client,
    network: Network,
    redis: Server,
}

impl Fleet {
    async fn start() -> Result<Self> {
        let (redis, mut network) = (Server::start(), Network::default());
        Ok(Self {
            holder: Client::connect(network.route(&redis.url())).await?,
            other: Client::connect(redis.url()).await?,
            network,
            redis,
        })
    }

    async fn shorten_lease(&mut self) -> Result<()> {
        let url = self.network.route(&self.redis.url());
        self.holder = Client::connect(url).lease(SHORT_LEASE).await?;
        Ok(())
    }

    /// Returns once the holder has reached its deepest level, where it runs `work`.
    async fn hold(
        &self,
        work: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<JoinHandle<Result<()>>> {
        let (holder, (start, started)) = (self.holder.clone(), oneshot::channel());
        let work = async move {
            start.send(()).expect("the test waits");
            work.await
        };
        let caller = tokio::spawn(async move { descend(&holder, 1, work.boxed()).await });
        with_timeout("the deepest level", started).await?;
        Ok(caller)
    }

    async fn contend(&self) -> Result<()> {
        descend(&self.other, 1, ready(Ok(()))).await
    }

    /// Gives up before a default lease could expire.
    async fn until_free(&self) -> Result<()> {
        until("a free lock", async || {
            Ok(!self.other.lock("ledger").is_locked().await?)
        })
        .await
    }
}

async fn assert_interrupted(caller: JoinHandle<Result<()>>) -> Result<()> {
    let result = with_timeout_after("the loss", SHORT_LEASE, caller).await?;
    let error = result.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Interrupted { .. }), "{error}");
    Ok(())
}

/// Row of reentrancy.md: Redis restarts without its data
/// Row of reentrancy.md: A level hangs
/// Row of reentrancy.md: The holder's host loses its power or network
/// Row of reentrancy.md: The holder's process is killed
/// Row of reentrancy.md: A level fails or panics
/// Row of reentrancy.md: The caller hangs up
#[test]
#[ignore = "needs Redis"]
fn another_process_gets_the_lock_after_each_failure() {
    run_each(&Failure::ALL, async |failure| {
        let fleet = &mut Fleet::start().await?;
        match failure {
            // `descend` has no transaction, so a refused statement is an error like any other.
            Failure::WorkFails | Failure::DatabaseRefuses => level_fails(fleet).await?,
            Failure::WorkPanics => {
                let caller = fleet.hold(failure.strike_work(LIMIT)).await?;
                assert!(caller.await.unwrap_err().is_panic());
            }
            Failure::WorkHangs => level_hangs(fleet).await?,
            Failure::WorkOutlastsLimit => {
                let work = async move { timeout(LIMIT, failure.strike_work(LIMIT)).await? };
                assert!(fleet.hold(work).await?.await?.unwrap_err().is::<Elapsed>());
            }
            Failure::CallerHangsUp => {
                let (mut watcher, within_work) = oneshot::channel();
                fleet.hold(async { within_work.await? }).await?.abort();
                with_timeout("the cancellation", watcher.closed()).await;
            }
            Failure::HostIsKilled => host_fails(fleet, Network::kill).await?,
            Failure::HostGoesSilent => host_fails(fleet, Network::go_silent).await?,
            Failure::RedisRestarts => redis_restarts(fleet).await?,
        }
        fleet.until_free().await?;
        fleet.contend().await
    });
}

async fn level_fails(fleet: &Fleet) -> Result<()> {
    let handles_the_error = async {
        let inner = descend(&fleet.holder, 1, Failure::WorkFails.strike_work(LIMIT)).await;
        assert!(fleet.other.lock("ledger").try_lock().await?.is_none());
        inner
    };
    let error = descend(&fleet.holder, 1, Box::pin(handles_the_error)).await.unwrap_err();
    assert_eq!(error.to_string(), "the work has failed");
    Ok(())
}

async fn level_hangs(fleet: &Fleet) -> Result<()> {
    let caller = fleet.hold(pending()).await?;
    let error = fleet.contend().await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::TimedOut { .. }), "{error}");

    let previous = Cell::new(None);
    until("a renewal", async || {
        let left = fleet.other.inspect("ledger").await?[0].holders[0].left.expect("a lease");
        Ok(previous.replace(Some(left)).is_some_and(|before| left > before))
    })
    .await?;
    assert!(!caller.is_finished());
    caller.abort();
    Ok(())
}

async fn host_fails(fleet: &mut Fleet, fail: fn(&Network)) -> Result<()> {
    fleet.shorten_lease().await?;
    let started = Instant::now();
    let caller = fleet.hold(pending()).await?;
    fail(&fleet.network);
    fleet.until_free().await?;
    assert!(started.elapsed() > SHORT_LEASE / 2, "the lock was released");
    assert_interrupted(caller).await
}

async fn redis_restarts(fleet: &mut Fleet) -> Result<()> {
    let caller = fleet.hold(pending()).await?;
    fleet.network.kill(); // so that the other process reconnects first
    fleet.redis.restart();
    fleet.until_free().await?;
    fleet.contend().await?;
    assert!(!caller.is_finished());
    fleet.network.heal();
    assert_interrupted(caller).await
}

/// Row of reentrancy.md: Redis is down
#[tokio::test]
#[ignore = "needs Redis"]
async fn holder_reenters_during_an_outage_until_its_lease_ends() -> Result<()> {
    let mut fleet = Fleet::start().await?;
    fleet.shorten_lease().await?;
    let ((resume, resumed), (report, reentry)) = (oneshot::channel(), oneshot::channel());
    let holder = fleet.holder.clone();
    let work = async move {
        resumed.await?;
        report.send(descend(&holder, 1, ready(Ok(()))).await).expect("the test waits");
        pending().await
    };
    let caller = fleet.hold(work).await?;
    fleet.redis.kill();
    resume.send(()).expect("the holder waits");
    with_timeout("the re-entry", reentry).await??;

    let error = fleet.contend().await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Unavailable(_)), "{error}");
    assert_interrupted(caller).await
}

/// Row of reentrancy.md: Redis is down
#[tokio::test]
#[ignore = "needs Redis"]
async fn task_of_the_holders_client_keeps_waiting_during_an_outage() -> Result<()> {
    let mut fleet = Fleet::start().await?;
    fleet.holder = Client::connect(fleet.redis.url()).lease(Duration::from_secs(300)).await?;
    let _caller = fleet.hold(pending()).await?;
    fleet.redis.kill();
    let error = descend(&fleet.holder, 1, ready(Ok(()))).await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::TimedOut { .. }), "{error}");
    Ok(())
}

/// Row of reentrancy.md: Redis fails over
#[tokio::test]
#[ignore = "needs Redis"]
async fn failover_admits_a_second_holder_and_then_interrupts_the_first() -> Result<()> {
    let mut redis = Failover::start(Route::Sentinel).await;
    let holder = Client::connect(redis.url()).await?;
    let other = Client::connect(redis.promote().await).await?;
    let mut has_overlapped = false;
    let work = Box::pin(async {
        descend(&other, 1, ready(Ok(()))).await?;
        has_overlapped = true;
        redis.finish();
        pending().await
    });
    let error = with_timeout("the loss", descend(&holder, 1, work))
        .await
        .unwrap_err()
        .downcast()?;
    assert!(matches!(error, LockError::Interrupted { .. }), "{error}");
    assert!(has_overlapped);
    Ok(())
}
