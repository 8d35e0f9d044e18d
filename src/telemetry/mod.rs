//! Spans, warnings and (with the `metrics` feature) metrics.
//!
//! Names, targets, fields and label values are public API. Owners and credentials never appear.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::mem;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
#[cfg(feature = "metrics")]
use std::time::Instant;

use tracing::field::Empty;
use tracing::span::Entered;
use tracing::{Span, debug_span, info, warn};

use crate::error::LossReason;
use crate::sync::MutexExt;

/// The shortest time between two warnings about failed renewals, or about failed releases.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Registers the metrics. Counters start at zero, so that Prometheus sees their first increase.
#[cfg(feature = "metrics")]
pub fn describe_metrics() {
    use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram};

    describe_gauge!("lockwright_waiting", "Tasks currently waiting for a lock");
    describe_histogram!(
        "lockwright_wait_seconds",
        Unit::Seconds,
        "Time spent waiting for a lock, by outcome"
    );
    describe_histogram!(
        "lockwright_hold_seconds",
        Unit::Seconds,
        "Time for which locks were held"
    );
    describe_counter!("lockwright_lost_total", "Locks lost while in use");
    describe_counter!(
        "lockwright_late_renewals_total",
        "Lease renewals that failed or timed out"
    );
    describe_counter!(
        "lockwright_reconnects_total",
        "Backend connections that were lost"
    );
    describe_counter!(
        "lockwright_takeovers_total",
        "Locks that a waiter got because the lease of their holder expired"
    );
    for reason in [
        LossReason::Expired,
        LossReason::MaxHold,
        LossReason::Forgotten,
    ] {
        counter!("lockwright_lost_total", "reason" => reason.as_str()).increment(0);
    }
    counter!("lockwright_late_renewals_total").increment(0);
    counter!("lockwright_reconnects_total").increment(0);
    counter!("lockwright_takeovers_total").increment(0);
}

#[derive(Clone, Copy)]
pub enum WaitOutcome {
    Acquired,
    Busy,
    Failed,
    Cancelled,
}

/// Records an acquire, from its creation until it is dropped.
pub struct WaitSpan {
    span: Span,
    pub outcome: WaitOutcome,
    #[cfg(feature = "metrics")]
    started: Instant,
}

impl WaitSpan {
    /// `names` is called only if the span is enabled.
    pub fn new(names: impl Fn() -> String) -> Self {
        #[cfg(feature = "metrics")]
        metrics::gauge!("lockwright_waiting").increment(1);
        Self {
            span: debug_span!("wait", lock = names(), outcome = Empty),
            outcome: WaitOutcome::Cancelled,
            #[cfg(feature = "metrics")]
            started: Instant::now(),
        }
    }
}

impl Drop for WaitSpan {
    fn drop(&mut self) {
        let outcome = match self.outcome {
            WaitOutcome::Acquired => "taken",
            WaitOutcome::Busy => "busy",
            WaitOutcome::Failed => "failed",
            WaitOutcome::Cancelled => "cancelled",
        };
        self.span.record("outcome", outcome);
        #[cfg(feature = "metrics")]
        {
            metrics::gauge!("lockwright_waiting").decrement(1);
            metrics::histogram!("lockwright_wait_seconds", "outcome" => outcome)
                .record(self.started.elapsed());
        }
    }
}

/// Records the lifetime of a guard.
pub struct HoldSpan {
    span: Span,
    #[cfg(feature = "metrics")]
    started: Instant,
}

impl HoldSpan {
    /// `token` is called only if the span is enabled.
    pub fn new(lock: &str, token: impl Fn() -> i64) -> Self {
        Self {
            span: debug_span!("hold", lock, token = token()),
            #[cfg(feature = "metrics")]
            started: Instant::now(),
        }
    }

    pub fn span(&self) -> Span {
        self.span.clone()
    }

    /// Adds the lock and the token to the application's events.
    pub fn enter(&self) -> Entered<'_> {
        self.span.enter()
    }
}

#[cfg(feature = "metrics")]
impl Drop for HoldSpan {
    fn drop(&mut self) {
        metrics::histogram!("lockwright_hold_seconds").record(self.started.elapsed());
    }
}

pub fn lock_lost(lock: &str, token: i64, reason: LossReason) {
    let reason = reason.as_str();
    warn!(lock, token, reason, "the lock is lost");
    #[cfg(feature = "metrics")]
    metrics::counter!("lockwright_lost_total", "reason" => reason).increment(1);
}

/// Reports the locks that one client has taken over from expired holders.
#[derive(Default)]
pub struct TakeoverLog {
    listener: OnceLock<fn(&str, &str)>,
}

impl TakeoverLog {
    #[cfg(feature = "cli")]
    pub fn also_report_to(&self, listener: fn(&str, &str)) {
        let _ = self.listener.set(listener);
    }

    pub fn record(&self, lock: &str, holder: &str) {
        warn!(
            lock,
            holder, "took over a lock whose holder's lease expired; its work may be unfinished"
        );
        #[cfg(feature = "metrics")]
        metrics::counter!("lockwright_takeovers_total").increment(1);
        if let Some(listener) = self.listener.get() {
            listener(lock, holder);
        }
    }
}

/// Reports the work that one client skips because of a cache, and limits how often it checks for that.
#[derive(Default)]
pub struct SkipLog(Mutex<Option<CheckedNames>>);

struct CheckedNames {
    since: tokio::time::Instant,
    names: BTreeSet<String>,
}

impl SkipLog {
    const INTERVAL: Duration = Duration::from_secs(60);
    const NAMES_PER_INTERVAL: usize = 64;

    /// Returns whether to look up the holders of `lock`, and if so counts that check.
    pub fn start_check(&self, lock: &str) -> bool {
        let mut checked = self.0.lock_unpoisoned();
        checked.take_if(|it| it.since.elapsed() >= Self::INTERVAL);
        let CheckedNames { names, .. } = checked.get_or_insert_with(|| CheckedNames {
            since: tokio::time::Instant::now(),
            names: BTreeSet::new(),
        });
        names.len() < Self::NAMES_PER_INTERVAL
            && !names.contains(lock)
            && names.insert(lock.to_owned())
    }

    pub fn held_by_cache(lock: &str, holder: &str) {
        warn!(
            lock,
            holder,
            "try_call has skipped its work, because a cache holds this name for one of its keys \
             (rename the lock, or use call to make the cache release it)"
        );
    }
}

/// Aggregates one client's failed renewals and releases, which an outage causes for every hold.
#[derive(Default)]
pub struct FailureLog {
    renewals: Mutex<Failures>,
    releases: Mutex<Failures>,
}

#[derive(Default)]
struct Failures {
    logged_at: Option<tokio::time::Instant>,
    unlogged: Option<Summary>,
}

/// The first of `count` failures.
struct Summary {
    lock: String,
    failure: String,
    count: u64,
}

impl FailureLog {
    /// `name` returns what to call `lock` in the warning, and is called only if one is due.
    pub fn renewal_failed(
        &self,
        lock: &str,
        name: impl FnOnce() -> String,
        failure: &impl Display,
    ) {
        #[cfg(feature = "metrics")]
        metrics::counter!("lockwright_late_renewals_total").increment(1);
        // Never logged later, when the lock may have been lost. The next warning has the count.
        let mut renewals = self.renewals.lock_unpoisoned();
        renewals.add(lock, failure);
        let summary = renewals.take_due();
        drop(renewals);
        if let Some(Summary { count, .. }) = summary {
            warn!(lock = name(), %failure, count, "lease renewal failed; retrying");
        }
    }

    pub fn release_failed(&self, lock: &str, failure: &impl Display) {
        self.releases.lock_unpoisoned().add(lock, failure);
        self.flush();
    }

    /// Forgets the failed releases that were held back. Their warning would suggest a new outage.
    pub fn reconnected(&self) {
        self.releases.lock_unpoisoned().unlogged = None;
    }

    /// Logs the failed releases if that is due. The watchdog calls this, so that the last appear too.
    pub fn flush(&self) {
        let releases = self.releases.lock_unpoisoned().take_due();
        if let Some(summary) = releases {
            let (lock, failure, count) = (&*summary.lock, &summary.failure, summary.count);
            warn!(lock, %failure, count, "lock release failed; retrying until the lease ends");
        }
    }
}

impl Failures {
    fn add(&mut self, lock: &str, failure: &impl Display) {
        let summary = self.unlogged.get_or_insert_with(|| Summary {
            lock: lock.to_owned(),
            failure: failure.to_string(),
            count: 0,
        });
        summary.count += 1;
    }

    fn take_due(&mut self) -> Option<Summary> {
        let is_due = |_: &mut _| self.logged_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        let summary = self.unlogged.take_if(is_due)?;
        self.logged_at = Some(tokio::time::Instant::now());
        Some(summary)
    }
}

/// Logs each change of a connection's state once, however many attempts an outage takes.
#[derive(Default)]
pub struct ConnectionLog(Mutex<LinkState>);

#[derive(Clone, Copy, Default, PartialEq)]
enum LinkState {
    #[default]
    New,
    Connected,
    Down,
    Refused,
}

impl ConnectionLog {
    const TARGET: &str = "lockwright::connection";

    pub fn connected(&self, server: &impl Display) {
        let previous = mem::replace(&mut *self.0.lock_unpoisoned(), LinkState::Connected);
        if matches!(previous, LinkState::Down | LinkState::Refused) {
            Self::log_connected(server);
        }
    }

    /// Leaves it to the log of another `server` to end this one's outage, if there is one.
    #[cfg(feature = "driver")]
    pub fn pass_outage_to(&self, successor: &Self, server: &impl Display) {
        use LinkState::{Connected, Down, New, Refused};
        if self.change(&[Down, Refused], New)
            && !successor.change(&[New], Down)
            && *successor.0.lock_unpoisoned() == Connected
        {
            Self::log_connected(server);
        }
    }

    fn log_connected(server: &impl Display) {
        info!(target: ConnectionLog::TARGET, %server, "connected to the lock backend");
    }

    pub fn disconnected(&self, failure: &impl Display) {
        if self.change(&[LinkState::Connected], LinkState::Down) {
            warn!(target: ConnectionLog::TARGET, %failure, "lost the connection to the lock backend; reconnecting");
        }
    }

    /// Reports a refusal, except before the first connection: then the caller gets the error.
    pub fn reconnect_refused(&self, failure: &impl Display) {
        if *self.0.lock_unpoisoned() != LinkState::New {
            self.refused(failure);
        }
    }

    /// Reports that the first connection is overdue.
    pub fn unreachable(&self, failure: &impl Display) {
        if self.change(&[LinkState::New], LinkState::Down) {
            warn!(target: ConnectionLog::TARGET, %failure, "cannot connect to the lock backend; retrying");
        }
    }

    pub fn refused(&self, failure: &impl Display) {
        if self.change(&[LinkState::New, LinkState::Down], LinkState::Refused) {
            warn!(target: ConnectionLog::TARGET, %failure, "the lock backend refuses the client; retrying");
        }
    }

    fn change(&self, from: &[LinkState], to: LinkState) -> bool {
        let mut state = self.0.lock_unpoisoned();
        let applies = from.contains(&state);
        if applies {
            *state = to;
        }
        applies
    }
}

/// Reports a server that is out of memory, at most once per [`WARNING_INTERVAL`].
#[cfg(feature = "driver")]
#[derive(Default)]
pub struct FullServerLog(Mutex<Option<tokio::time::Instant>>);

#[cfg(feature = "driver")]
impl FullServerLog {
    pub fn refused(&self, failure: &impl Display) {
        let mut logged_at = self.0.lock_unpoisoned();
        if logged_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *logged_at = Some(tokio::time::Instant::now());
            drop(logged_at);
            warn!(target: ConnectionLog::TARGET, %failure, "the server is out of memory and refuses requests");
        }
    }
}

pub fn refresh_failed(server: &impl Display, failure: &impl Display) {
    warn!(target: ConnectionLog::TARGET, %server, %failure, "cannot refresh the credentials; retrying");
}

/// Why a wait may never end.
#[derive(Clone, Copy)]
pub enum DeadlockCause {
    BareGuard,
    SuspendedSibling,
    OtherClient,
}

pub fn possible_deadlock(lock: &str, cause: DeadlockCause) {
    let explanation = match cause {
        DeadlockCause::BareGuard => {
            "this task waits for a lock that it acquired earlier, which never ends unless another \
             future owns that guard (to re-enter it, use Lock::call, Lock::blocking_call in \
             synchronous code, or acquire both in the scope of one Owner)"
        }
        DeadlockCause::SuspendedSibling => {
            "this task waits for a lock that is held by one of its futures, which it no longer \
             polls (in a loop over a buffered stream, acquire the lock only within the items)"
        }
        DeadlockCause::OtherClient => {
            "this task waits for a lock that its caller holds through another Client (clone one \
             Client, or acquire both in the scope of one Owner)"
        }
    };
    warn!(target: "lockwright::local", lock, "possible deadlock: {explanation}");
}

pub fn load_gave_way(lock: &str, waited: Duration) {
    warn!(
        lock,
        ?waited,
        "a cache's load has kept a writer waiting, and loses its read lock"
    );
}

pub fn writer_stepped_aside(lock: &str, holder: &str, limit: Duration) {
    warn!(
        lock,
        holder,
        ?limit,
        "a cache has not released its read lock, because its load is slow or its process is down; \
         the write waits for it outside the queue"
    );
}

pub fn cache_revoked(lock: &str, holder: &str) {
    tracing::info!(
        lock,
        holder,
        "revoking the read locks of a cache whose lease has ended"
    );
}

pub fn cache_cannot_be_cleared(lock: &str) {
    warn!(
        lock,
        "the ACL denies this lock, so clear_everywhere does not reach this cache (allow the name)"
    );
}

pub fn invalidation_not_repeated(lock: &str) {
    warn!(
        lock,
        "could not repeat a write's invalidation after a failover, so caches may be stale \
         (write the key again, or clear the cache everywhere)"
    );
}

pub fn lookup_gave_way(lock: &str, held: &str) {
    warn!(
        target: "lockwright::local",
        lock,
        held,
        "possible deadlock: a cache lookup fails, because the key's writer waits for a lock that its \
         caller holds (look the key up before acquiring that lock, or include it in write_all)"
    );
}

pub fn lookups_read_through(lock: &str, failure: &impl Display) {
    warn!(lock, %failure, "the backend refuses a cache's read lock, so lookups read through");
}

pub fn owner_not_assigned(lock: &str, failure: &impl Display) {
    warn!(lock, %failure, "the owner can re-enter this lock only in this client");
}

pub fn slot_not_recorded(lock: &str, failure: &impl Display) {
    warn!(lock, %failure, "the job has succeeded, but its slot was not recorded and may run again");
}

pub fn slot_record_in_future(
    lock: &str,
    slot: &impl Display,
    recorded: &impl Display,
    now: &impl Display,
) {
    warn!(
        lock,
        %slot,
        %recorded,
        %now,
        "the job is skipped, because its last completed slot is in the future: correct the clock \
         or the slot of the host that is wrong, then run `lockwright reset-slot <lock>`"
    );
}

pub fn slot_in_1970(lock: &str, slot: &impl Display, recorded: &impl Display) {
    warn!(
        lock,
        %slot,
        %recorded,
        "the job is skipped, because its slot is in 1970: check the unit of the time"
    );
}

pub fn keep_for_clamped(lock: &str, requested: Duration) {
    warn!(
        lock,
        ?requested,
        "keep_for is clamped to its maximum of 24 hours"
    );
}

pub fn close_waits_for_work(limit: Duration) {
    info!(?limit, "closing: waiting for call_to_completion work");
}

pub fn close_waits_for_backend(count: usize) {
    warn!(
        count,
        "closing: waiting for the backend to confirm the releases"
    );
}

pub fn close_gave_up() {
    warn!("closed without a reply from the backend; the remaining locks expire with their leases");
}

pub fn duration_without_unit(explanation: &impl Display) {
    warn!("the setting {explanation}");
}

pub fn blank_namespace() {
    warn!(
        "the setting `namespace` has no value, so the URL's namespace or the default one is used \
         (set it, or remove the key)"
    );
}

#[cfg(feature = "zookeeper")]
pub fn suspicious_password(problem: &str) {
    warn!(target: ConnectionLog::TARGET, "ZooKeeper may deny access: {problem}");
}

pub fn disconnected() {
    #[cfg(feature = "metrics")]
    metrics::counter!("lockwright_reconnects_total").increment(1);
}

#[cfg(feature = "postgres")]
pub fn schema_not_upgraded(reason: &str) {
    warn!(
        reason,
        "cannot upgrade the PostgreSQL schema, continuing with version 1 (have its owner run \
         sql/lock/*.v2.sql and sql/upgrade.v2.sql in one transaction)"
    );
}
