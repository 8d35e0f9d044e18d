//! Two hosts run one form. The first meets a fault within a write, while the second waits.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, RemoteHandle};
use lockwright::{Client, Guard, LockError};
use support::failures::Failure;
use support::proxy::{self, Proxy};
use support::server::Server;
use support::slow_link::SlowLink;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use super::forms::{Call, Form};
use super::invoices::{BATCH, Effects, Host, Ledger};

pub const LEASE: Duration = Duration::from_secs(30);
/// A crash is in real time, so its lease is shorter.
const LEASE_BEFORE_CRASH: Duration = Duration::from_secs(6);
const MAX_HOLD: Duration = Duration::from_secs(5);
/// A host that has not stopped by then is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Enough virtual time for the second host to take a lock that was released too early.
const MOMENT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    SlowLink,
    /// The request that follows the write never arrives, so a renewal has to confirm the hold.
    LostRequest,
    /// That request is executed, and the connection breaks before its reply.
    LostReply,
    DroppedCaller,
    /// The host drops the call, waits for its tracked tasks, and closes its client.
    Stop,
    /// The same, but the write outlasts `close` or the grace period, and the host exits.
    StopDuringSlowWrite,
    /// The host goes silent, and its connection stays open.
    Crash,
    /// The host dies, and its connection closes.
    Kill,
    /// The first host's write fails in this way, after the invoice was sent.
    FailedWrite(Failure),
    /// That write has no limit, and continues only after two leases.
    HungWrite,
    Restart,
    CutOff,
    MaxHold,
    /// Both hosts are cut off, and neither calls again.
    Outage,
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::WorkFails | Failure::WorkPanics | Failure::WorkOutlastsLimit => {
                Self::FailedWrite(failure)
            }
            // No form has a transaction of its own, so it sees only the work's error.
            Failure::DatabaseRefuses => Self::FailedWrite(Failure::WorkFails),
            Failure::WorkHangs => Self::HungWrite,
            Failure::CallerHangsUp => Self::DroppedCaller,
            Failure::HostIsKilled => Self::Kill,
            Failure::HostGoesSilent => Self::Crash,
            Failure::RedisRestarts => Self::Restart,
        }
    }
}

struct Redis {
    server: Server,
    /// The first host's way to the server, if it is slow or crashes.
    link: SlowLink,
    /// The same, if it is killed, or a request or a reply is lost.
    proxy: Proxy,
}

struct Scenario<'a> {
    form: &'a Form,
    fault: Fault,
    /// Without it, the backend is in memory, and time is virtual.
    redis: Option<Redis>,
    first: Client,
    second: Client,
    first_tasks: TaskTracker,
    ledger: Arc<Ledger>,
}

/// A running call. Dropping it drops the call.
type Caller = RemoteHandle<Result<()>>;

fn spawn(call: LocalBoxFuture<'static, Result<()>>) -> Caller {
    let call = AssertUnwindSafe(call).catch_unwind();
    let call = call.map(|outcome| outcome.unwrap_or_else(|_| bail!("the call has panicked")));
    let (task, caller) = call.remote_handle();
    spawn_local(task);
    caller
}

pub async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

pub async fn run(form: &Form, fault: Fault) -> Result<Effects> {
    let mut scenario = Scenario::new(form, fault).await?;
    let _other_permits = scenario.fill_pool().await?;
    let first = spawn((form.run)(scenario.call(Host::First)));
    until(|| scenario.ledger.is_paused()).await;
    let second = scenario.start_second_host().await?;
    ensure!(
        !scenario.ledger.effects().has_second_run,
        "the second host did not wait"
    );
    scenario.inject(first, second).await?;

    // A schedule that skips may have made its last call before the first host's release.
    if form.queue.is_none() && scenario.ledger.effects().by_first_host == BATCH {
        scenario.first.close().await;
        (form.run)(scenario.call(Host::Second)).await?;
    }
    let effects = scenario.ledger.effects();
    if effects.missing > 0 {
        (form.run)(scenario.call(Host::Second)).await?;
        ensure!(
            scenario.ledger.effects().missing == 0,
            "another call did not finish the job"
        );
    }
    Ok(effects)
}

impl<'a> Scenario<'a> {
    async fn new(form: &'a Form, fault: Fault) -> Result<Self> {
        use Fault::{Crash, Kill, LostReply, LostRequest, Restart};

        let needs_redis = matches!(
            fault,
            Fault::SlowLink | LostRequest | LostReply | Crash | Kill | Restart
        );
        let redis = needs_redis.then(|| {
            let server = Server::start();
            let link = SlowLink::to(server.port());
            let proxy = Proxy::to(server.port());
            Redis {
                server,
                link,
                proxy,
            }
        });
        let url = match &redis {
            Some(redis) => redis.server.url() + "?unavailable_after=60s",
            None => format!("memory://{}", fastrand::u64(..)),
        };
        let first = match (&redis, fault) {
            (Some(redis), Crash) => Client::connect(redis.link.url()).lease(LEASE_BEFORE_CRASH),
            (Some(redis), Kill) => Client::connect(redis.proxy.url()).lease(LEASE_BEFORE_CRASH),
            (Some(redis), Fault::SlowLink) => {
                redis.link.set_round_trip(Duration::from_millis(200));
                Client::connect(redis.link.url())
            }
            (Some(redis), LostRequest | LostReply) => Client::connect(redis.proxy.url()),
            _ => Client::connect(&url).lease(LEASE),
        };
        Ok(Self {
            form,
            fault,
            redis,
            first: first.await?,
            second: Client::connect(url).await?,
            first_tasks: TaskTracker::new(),
            ledger: Ledger::new(form.size()),
        })
    }

    fn call(&self, host: Host) -> Call {
        let is_first = host == Host::First;
        Call {
            client: if is_first { &self.first } else { &self.second }.clone(),
            tasks: match host {
                Host::First => self.first_tasks.clone(),
                Host::Second => TaskTracker::new(),
            },
            invoices: self.ledger.open(host),
            max_hold: (is_first && self.fault == Fault::MaxHold).then_some(MAX_HOLD),
        }
    }

    /// Leaves one permit free, so that an overlap shows a pool above its size.
    async fn fill_pool(&self) -> Result<Option<Guard>> {
        let Some((name, permits)) = self.form.queue.zip(self.form.permits) else {
            return Ok(None);
        };
        Ok(Some(
            self.second.semaphore(name, permits).weight(permits - 1).await?,
        ))
    }

    /// Returns once that host is in the queue, or has been turned away.
    async fn start_second_host(&self) -> Result<Caller> {
        let (run, call) = (self.form.run.clone(), self.call(Host::Second));
        if let Some(queue) = self.form.queue {
            let caller = spawn(run(call));
            while self.second.inspect(queue).await?.iter().all(|lock| lock.waiters.is_empty()) {
                sleep(POLL_INTERVAL).await;
            }
            return Ok(caller);
        }
        let _ = run(call.clone()).await;
        let (ledger, is_scheduled) = (self.ledger.clone(), self.form.is_scheduled);
        let retry = async move {
            loop {
                sleep(POLL_INTERVAL).await;
                let result = run(call.clone()).await;
                let effects = ledger.effects();
                if effects.has_second_run || (is_scheduled && effects.missing == 0) {
                    return result;
                }
            }
        };
        Ok(spawn(retry.boxed_local()))
    }

    /// Returns when both hosts have done all that they will do.
    async fn inject(&mut self, first: Caller, second: Caller) -> Result<()> {
        match self.fault {
            Fault::SlowLink => {
                self.ledger.resume();
                tokio::try_join!(first, second)?;
            }
            Fault::LostRequest => {
                self.disturb_next_request(proxy::Fault::Drop, first, second).await?
            }
            Fault::LostReply => {
                self.disturb_next_request(proxy::Fault::TruncateReply(0), first, second).await?;
            }
            Fault::DroppedCaller => {
                drop(first);
                self.resume_after(MOMENT).await;
                second.await?;
            }
            Fault::Stop => {
                drop(first);
                tokio::join!(self.stop_first_host(), self.resume_after(MOMENT));
                let at_exit = self.ledger.effects().by_first_host;
                second.await?;
                ensure!(
                    self.ledger.effects().by_first_host == at_exit,
                    "`close` did not wait"
                );
            }
            // In these three, the first host's write never resumes, and the server hears no more.
            Fault::StopDuringSlowWrite => {
                drop(first);
                let faults = self.first.faults()?;
                let _ = timeout(GRACE_PERIOD, self.stop_first_host()).await;
                sleep(MOMENT).await;
                ensure!(
                    !self.ledger.effects().has_second_run,
                    "the lock was released during the write"
                );
                faults.start_outage();
                return second.await;
            }
            Fault::Crash => {
                self.redis()?.link.set_round_trip(Duration::from_secs(3600));
                return second.await;
            }
            Fault::Kill => {
                self.redis()?.proxy.refuse(true);
                self.redis()?.proxy.disconnect();
                return second.await;
            }
            Fault::HungWrite => {
                self.resume_after(2 * LEASE).await;
                tokio::try_join!(first, second)?;
            }
            Fault::FailedWrite(failure) => {
                self.ledger.fail_paused_write(failure);
                ensure!(first.await.is_err(), "the failure was not reported");
                second.await?;
            }
            Fault::Restart => {
                let witness = self.first.lock("witness").await?;
                self.redis()?.server.lose_locks();
                self.take_over_after_restart(second).await?;
                // The first host has then reconnected, and has checked its locks.
                witness.lost().await;
                self.first.lock("another witness").await?.unlock().await?;
                self.resume_without_lock(first).await?;
            }
            Fault::CutOff => {
                self.first.faults()?.start_outage();
                second.await?;
                self.resume_without_lock(first).await?;
            }
            Fault::MaxHold => {
                second.await?;
                self.resume_without_lock(first).await?;
            }
            Fault::Outage => {
                let hosts = [self.first.faults()?, self.second.faults()?];
                hosts.iter().for_each(|host| host.start_outage());
                sleep(2 * LEASE).await;
                let has_failed = matches!(second.now_or_never(), Some(Err(_)));
                ensure!(
                    has_failed || self.form.queue.is_none(),
                    "the second host still waits"
                );
                hosts.iter().for_each(|host| host.end_outage());
                self.resume_without_lock(first).await?;
            }
        }
        until(|| self.ledger.is_idle()).await;
        Ok(())
    }

    /// A host that waits under another lock loses that one, as the recipes say, and calls again.
    async fn take_over_after_restart(&self, second: Caller) -> Result<()> {
        let Err(error) = second.await else {
            return Ok(());
        };
        let is_loss = matches!(error.downcast_ref(), Some(LockError::Interrupted { .. }));
        ensure!(is_loss && self.form.waits_under_lock, error);
        sleep(POLL_INTERVAL).await; // yields to a write that was spawned just before the loss
        if !self.ledger.effects().has_second_run {
            (self.form.run)(self.call(Host::Second)).await?;
        }
        Ok(())
    }

    async fn disturb_next_request(
        &mut self,
        fault: proxy::Fault,
        first: Caller,
        second: Caller,
    ) -> Result<()> {
        let pattern = if self.form.leaves_receipt {
            "\r\nfinish\r\n"
        } else {
            "EVALSHA"
        };
        self.redis()?.proxy.inject(pattern, fault, 1);
        let resumed_at = Instant::now();
        self.ledger.resume();
        if let Err(error) = first.await {
            let is_loss = matches!(error.downcast_ref(), Some(LockError::Interrupted { .. }));
            let has_expired = self.form.kept_for.is_some_and(|time| resumed_at.elapsed() >= time);
            ensure!(
                is_loss && has_expired && self.fault == Fault::LostReply,
                error
            );
        }
        second.await?;
        ensure!(
            self.redis()?.proxy.clear_faults() == 0,
            "no such request was sent"
        );
        Ok(())
    }

    async fn stop_first_host(&self) {
        self.first_tasks.close();
        self.first_tasks.wait().await;
        self.first.close().await;
    }

    async fn resume_after(&self, delay: Duration) {
        sleep(delay).await;
        self.ledger.resume();
    }

    async fn resume_without_lock(&self, first: Caller) -> Result<()> {
        self.ledger.resume();
        ensure!(first.await.is_err(), "the loss was not reported");
        Ok(())
    }

    fn redis(&mut self) -> Result<&mut Redis> {
        self.redis.as_mut().context("this fault needs Redis")
    }
}
