//! Backpressure for caches: bounds the requests that a client's entries have in flight.
//!
//! One event can touch every entry of every client. If all those requests were sent at once, the
//! renewals of unrelated locks would queue behind them on the server. So they wait in the client, where
//! giving up is free. [`limit`] decides how many are in flight, and [`backlog`] which goes next. The limit
//! allows for [`jitter`], as far as that fits the callers' [`timeouts`].
//!
//! | Waits for the window | Does not |
//! |---|---|
//! | The read lock of a miss | The application's own locks, and a lookup that has queued behind a writer |
//! | Confirming or renewing an entry | Renewing a guard, a volume lease or a generation |
//! | Releasing an entry, also in `close` | A release that a writer waits for |
//! | Repeating an invalidation after a failover | Holds without a volume lease |
//!
//! * A request has its place from when it is sent until its reply, never during a load or a wait for a
//!   lock. The window's task awaits the reply, so a caller that leaves or is not polled changes nothing.
//! * Each shard has a window of its own.
//! * In an outage, the waiting requests fail with those in flight, rather than a few per timeout.

mod backlog;
mod jitter;
mod limit;
mod timeouts;

use std::sync::{Arc, Mutex, OnceLock, Weak};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio::time::Instant;

use self::backlog::{Backlog, Place};
use self::limit::{Demand, Limit, Sent};
pub use self::limit::{MAX_WINDOW, MIN_WINDOW};
use self::timeouts::CallerTimeouts;
use super::Session;
use crate::protocol::{BackendError, Cause, Result};
use crate::runtime::enter_durable_timers;
use crate::sync::MutexExt;
use crate::telemetry::{WindowLoad, WindowMonitor};

/// Who needs a request. Each has a backlog, and all but that of releases take turns.
#[derive(Clone, Copy, PartialEq)]
pub enum Priority {
    /// Many others wait for it, so it counts but never waits.
    Immediate,
    /// A caller that holds a lock, or runs within a load.
    Holder,
    Caller,
    /// Work without a caller that must not wait for a quiet server, such as renewals.
    Background,
    /// No caller waits for it, so it is sent only while the window and the server have room to spare.
    Release,
}

const RELEASES: usize = Priority::Release as usize;
const PRIORITIES: usize = RELEASES + 1;

/// Beyond this many, releases also get every other admission. Each miss can evict an entry, so the holds
/// of an overloaded client would otherwise grow without bound.
const MAX_WAITING_RELEASES: usize = 2048;

#[derive(Default)]
pub(super) struct Windows {
    shards: Mutex<Vec<Arc<Window>>>,
    /// Leads to the task that awaits the replies. It starts with the first one.
    replies: OnceLock<UnboundedSender<BoxFuture<'static, ()>>>,
}

struct Window {
    /// Any lock on this shard.
    lock: Arc<str>,
    state: Mutex<State>,
}

struct State {
    limit: Limit,
    backlogs: [Backlog<Job>; PRIORITIES],
    /// The index of the backlog that was served last, other than that of releases.
    last_served: usize,
    is_release_due: bool,
    replied_at: Option<Instant>,
    /// The latest success while other requests were waiting.
    backlog_served_at: Option<Instant>,
    timeouts: CallerTimeouts,
    monitor: WindowMonitor,
}

/// One call to the backend.
pub(super) struct Job {
    requests: u32,
    run: Box<dyn FnOnce(Admission) -> BoxFuture<'static, Result<()>> + Send>,
}

/// An error tells a job to fail at once, without a request.
type Admission = Result<()>;

/// Withdraws a request if its caller leaves before the reply.
struct Waiter {
    window: Arc<Window>,
    priority: Priority,
    place: Option<Place>,
}

/// Drops the waiting jobs when the window's task ends, since they keep the session alive.
struct Cleanup(Weak<Session>);

impl Job {
    pub fn new<F>(requests: u32, run: impl FnOnce(Admission) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let run = Box::new(|admission| run(admission).boxed());
        Self { requests, run }
    }
}

impl Session {
    /// Runs `request`, which makes at most one call for `lock`, once the window has room.
    ///
    /// # Cancel safety
    ///
    /// A request that has not started is dropped. One that has runs to its end.
    pub(in crate::engine) async fn in_window<T: Send + 'static>(
        self: &Arc<Self>,
        lock: &Arc<str>,
        priority: Priority,
        request: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (reply_to, reply) = oneshot::channel();
        let job = Job::new(1, |admission| async move {
            let result = match admission {
                Ok(()) => request.await,
                Err(error) => Err(error),
            };
            let status = result.as_ref().map(drop).map_err(Clone::clone);
            let _ = reply_to.send(result);
            status
        });
        let window = self.window(lock);
        let place = Some(window.submit(self, priority, job));
        let mut waiter = Waiter {
            window,
            priority,
            place,
        };
        let result = reply.await;
        waiter.place = None;
        result.unwrap_or_else(|_| Err(BackendError::closed()))
    }

    /// Runs `job` once the window for `lock` has room. No caller waits for it.
    pub(super) fn in_background(self: &Arc<Self>, lock: &Arc<str>, priority: Priority, job: Job) {
        self.window(lock).submit(self, priority, job);
    }

    /// Resumes the releases that have paused for a busy server. No reply may come to do that.
    pub(in crate::engine) fn resume_windows(self: &Arc<Self>) {
        let shards = self.windows.shards.lock_unpoisoned().clone();
        shards.iter().for_each(|window| window.fill(self));
    }

    /// Returns when a request on the shard of `lock` last succeeded while others waited for the window.
    pub(super) fn backlog_served_at(&self, lock: &Arc<str>) -> Option<Instant> {
        self.window(lock).state.lock_unpoisoned().backlog_served_at
    }

    fn window(&self, lock: &Arc<str>) -> Arc<Window> {
        let mut shards = self.windows.shards.lock_unpoisoned();
        if let Some(window) = shards.iter().find(|it| self.backend.is_same_shard(&it.lock, lock)) {
            return window.clone();
        }
        let window = Arc::new(Window {
            lock: lock.clone(),
            state: Mutex::new(State {
                limit: Limit::new(self.config.min_cache_window, Instant::now()),
                backlogs: Default::default(),
                last_served: 0,
                is_release_due: true,
                replied_at: None,
                backlog_served_at: None,
                timeouts: CallerTimeouts::default(),
                monitor: WindowMonitor::new(Instant::now()),
            }),
        });
        shards.push(window.clone());
        window
    }
}

impl Window {
    fn submit(self: &Arc<Self>, session: &Arc<Session>, priority: Priority, job: Job) -> Place {
        let place = self.state.lock_unpoisoned().push(priority, job, Instant::now());
        self.fill(session);
        if session.windows.replies.get().is_some_and(UnboundedSender::is_closed) {
            self.drop_waiting();
        }
        place
    }

    /// Starts jobs while there is room. The first poll sends a job's request.
    fn fill(self: &Arc<Self>, session: &Arc<Session>) {
        while let Some((job, sent)) = { self.state.lock_unpoisoned().admit(Instant::now()) } {
            let mut call = (job.run)(Ok(()));
            let timers = enter_durable_timers(session.tasks.runtime());
            let is_done = unconstrained(&mut call).now_or_never().is_some();
            drop(timers);
            if is_done {
                self.state.lock_unpoisoned().limit.on_skipped(sent);
                continue;
            }
            let (window, owner) = (self.clone(), session.clone());
            let reply = async move { window.finish(&owner, sent, call.await).await };
            // Fails only if the client is closed.
            let _ = session.windows.replies.get_or_init(|| spawn(session)).send(reply.boxed());
        }
        self.report();
    }

    /// A caller that gives up need not call this, because a reply or the watchdog soon does.
    fn report(&self) {
        let mut state = self.state.lock_unpoisoned();
        let lookups = [Priority::Holder, Priority::Caller];
        let load = WindowLoad {
            limit: state.limit.get(),
            waiting: lookups.iter().map(|&it| state.backlogs[it as usize].len()).sum(),
        };
        let warning = state.monitor.update(load, Instant::now());
        drop(state);
        if let Some(warning) = warning {
            warning.log();
        }
    }

    async fn finish(self: Arc<Self>, session: &Arc<Session>, sent: Sent, result: Result<()>) {
        let failed = self.state.lock_unpoisoned().on_result(sent, &result, Instant::now());
        for job in failed {
            let _ = (job.run)(result.clone()).await;
        }
        self.fill(session);
    }

    fn drop_waiting(&self) {
        let _jobs = self.state.lock_unpoisoned().take_waiting();
        self.report();
    }
}

impl State {
    fn push(&mut self, priority: Priority, job: Job, now: Instant) -> Place {
        if self.limit.is_unused() && !self.has_backlog() {
            self.timeouts = CallerTimeouts::default();
        }
        if matches!(priority, Priority::Holder | Priority::Caller) {
            self.timeouts.on_request();
        }
        self.backlogs[priority as usize].push(job, now)
    }

    fn give_up(&mut self, priority: Priority, place: Place, now: Instant) -> Option<Job> {
        let unsent = self.backlogs[priority as usize].give_up(place, now);
        let round_trip = unsent.is_none().then(|| self.limit.latest_round_trip());
        self.timeouts.on_give_up(place.age(now), round_trip);
        unsent
    }

    /// Returns whether any request other than a release waits.
    fn has_backlog(&self) -> bool {
        !self.backlogs[..RELEASES].iter().all(Backlog::is_empty)
    }

    fn admit(&mut self, now: Instant) -> Option<(Job, Sent)> {
        let index = self.next_backlog(now)?;
        self.is_release_due = index != RELEASES;
        if self.is_release_due {
            self.last_served = index;
        }
        let job = self.backlogs[index].pop(self.limit.latest_round_trip(), now)?;
        let sent = self.limit.on_send(job.requests, now);
        Some((job, sent))
    }

    fn next_backlog(&self, now: Instant) -> Option<usize> {
        let releases = self.backlogs[RELEASES].len();
        let lowest = if self.limit.has_room() {
            if self.is_release_due && releases > MAX_WAITING_RELEASES {
                return Some(RELEASES);
            }
            Priority::Background
        } else if self.limit.has_room_in_burst(now) {
            Priority::Caller
        } else {
            Priority::Immediate
        };
        (1..=RELEASES)
            .map(|step| (self.last_served + step) % RELEASES)
            .find(|&it| it <= lowest as usize && !self.backlogs[it].is_empty())
            .or((releases > 0 && self.limit.has_spare_room(now)).then_some(RELEASES))
    }

    /// Returns the waiting jobs that fail with this one.
    fn on_result(&mut self, sent: Sent, result: &Result<()>, now: Instant) -> Vec<Job> {
        // A slot that is migrating says nothing about the rest of its shard.
        if let Err(error @ BackendError::Transient(_)) = result
            && !matches!(error.cause(), Cause::SlotMigrating(_))
        {
            self.limit.on_failure(sent, now);
            let is_outage = self.replied_at <= Some(sent.at);
            return if is_outage {
                self.take_waiting()
            } else {
                Vec::new()
            };
        }
        let demand = if self.has_backlog() {
            Demand::Backlog
        } else if self.backlogs[RELEASES].is_empty() {
            Demand::Met
        } else {
            Demand::Releases
        };
        self.limit.set_caller_timeout(self.timeouts.exceeded_timeout());
        self.limit.on_reply(sent, demand, now);
        self.replied_at = Some(now);
        if result.is_ok() && self.has_backlog() {
            self.backlog_served_at = Some(now);
        }
        Vec::new()
    }

    fn take_waiting(&mut self) -> Vec<Job> {
        self.backlogs.iter_mut().flat_map(Backlog::take_all).collect()
    }
}

fn spawn(session: &Arc<Session>) -> UnboundedSender<BoxFuture<'static, ()>> {
    let (sender, receiver) = unbounded_channel();
    // The channel closes first, so a job is dropped either by the cleanup or by its own `submit`.
    let mut owned = (receiver, Cleanup(Arc::downgrade(session)));
    let replies = stream::poll_fn(move |cx| {
        let (receiver, _cleanup) = &mut owned;
        receiver.poll_recv(cx)
    });
    session.tasks.spawn(replies.for_each_concurrent(None, std::convert::identity));
    sender
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if let Some(place) = self.place {
            let _job =
                self.window
                    .state
                    .lock_unpoisoned()
                    .give_up(self.priority, place, Instant::now());
        }
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let Some(session) = self.0.upgrade() {
            let shards = session.windows.shards.lock_unpoisoned().clone();
            shards.iter().for_each(|window| window.drop_waiting());
        }
    }
}
