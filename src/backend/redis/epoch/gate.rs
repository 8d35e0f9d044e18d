//! Which requests one connection may send, given what its server has said about the epoch.
//!
//! | Phase | Requests that need only a hold | Other lock requests | Ends with |
//! |---|---|---|---|
//! | `Unknown`, on a new socket | Wait | Wait | The server's first reply |
//! | `Closed` | Pass, once the epoch is known | Fail with [`Cause::Recovering`] | An open epoch, in which this client has reclaimed its holds |
//! | `Open` | Pass | Pass | Another epoch, a refusal by the lock script, or the socket's end |
//!
//! This file does no I/O, and imports only `protocol`, because the simulation includes it by path.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::timing::GATE;
use crate::protocol::{BackendError, Cause, LossKind};

/// A gate that stays closed for longer, as on a server that keeps losing its data, counts as an outage.
const MAX_DELAY: Duration = GATE.saturating_mul(3);

/// The lock script's last argument on a connection that has no gate, if keys are pinned.
pub const PINS_ONLY: &str = "p- 0000000000000000 ";

/// What a request has to wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It only keeps or restores what the client holds.
    Holder,
    /// It can cause a grant, or rests on a holder's absence.
    Rival,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Epoch {
    pub key: Arc<str>,
    /// In microseconds, by the server's clock.
    pub began: i64,
}

/// What the server says about an epoch that has begun.
#[derive(Clone, PartialEq, Debug)]
pub struct Status {
    pub epoch: Epoch,
    /// A brief wait can become a full one, even after it has ended.
    pub has_full_wait: bool,
    /// When to ask again. `None` if the epoch is open.
    pub closed_for: Option<Duration>,
}

/// What the gate needs next.
#[derive(PartialEq, Debug)]
pub enum Step {
    /// Have the holds reclaimed, call [`Gate::on_recovered`], and ask again.
    Recover(LossKind),
    /// Ask again after this time.
    Wait(Duration),
    /// Tell the client that requests pass again.
    Open,
    /// The same. The lock script has turned out not to see the epoch's key.
    OpenUnguarded,
    Nothing,
}

/// Permission to send one request.
pub struct Pass {
    /// The last argument of the lock script. See `lua/lock.v10/includes/epoch.lua`.
    pub argument: Arc<str>,
    /// Which opening of the gate this belongs to, unless the gate is closed.
    opening: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum Phase {
    #[default]
    Unknown,
    Closed {
        since: Instant,
    },
    Open,
}

/// The lock script has refused a request while the gate was open.
#[derive(Clone, Copy, PartialEq)]
enum Refusal {
    /// A reply that is on its way may be older.
    Unreported,
    Reported,
}

#[derive(Clone, Default)]
pub struct Gate {
    phase: Phase,
    /// The latest on this socket.
    status: Option<Status>,
    /// The last epoch in which the client has finished reclaiming.
    recovered: Option<Epoch>,
    /// Whether that was on an earlier socket.
    is_returning: bool,
    /// The client has known an epoch before the current one, so its waiters may have lost their entries.
    follows_loss: bool,
    /// Why the last question has no answer.
    failure: Option<BackendError>,
    refusal: Option<Refusal>,
    /// The lock script cannot read the epoch's key, and so does not notice a flush.
    is_unguarded: bool,
    pins_keys: bool,
    recoveries: u64,
    openings: u64,
    argument: Arc<str>,
}

/// What the client tells the server. See `lua/epoch.v1.lua`.
pub struct Question {
    pub earlier: Option<i64>,
    pub recovered: Option<i64>,
    /// The server evicts keys, and has lost the one that the client knew.
    pub must_pin: bool,
}

impl Gate {
    pub fn on_disconnected(&mut self) {
        (self.phase, self.status) = (Phase::Unknown, None);
        (self.failure, self.refusal) = (None, None);
        self.is_returning = self.recovered.is_some();
    }

    /// Must precede each request to the epoch script.
    pub fn ask(&mut self) -> Question {
        self.refusal = self.refusal.map(|_| Refusal::Reported);
        let recovered = self.recovered.as_ref().map(|it| it.began);
        Question {
            earlier: recovered.filter(|_| self.is_returning),
            recovered,
            must_pin: self.pins_keys && recovered.is_some(),
        }
    }

    pub fn on_missing(&mut self, now: Instant) {
        (self.status, self.failure, self.refusal) = (None, None, None);
        self.close(now);
    }

    pub fn on_failure(&mut self, error: BackendError) {
        self.failure = Some(error);
    }

    pub fn on_status(&mut self, status: Status, now: Instant) -> Step {
        let previous = self.status.replace(status.clone());
        self.failure = None;
        // A client that has known no epoch holds nothing.
        if self.recovered.is_none() && status.closed_for.is_none() {
            self.recovered = Some(status.epoch.clone());
        }
        if self.recovered.as_ref() != Some(&status.epoch) {
            self.refusal = None;
            self.close(now);
            if previous.is_some_and(|it| it.epoch == status.epoch) {
                return Step::Nothing;
            }
            self.recoveries += 1;
            self.follows_loss = self.recovered.is_some();
            return Step::Recover(match (&self.recovered, self.is_returning) {
                (None, _) => LossKind::BeforeFirstUse,
                (Some(_), true) => LossKind::NewServer,
                (Some(_), false) => LossKind::Flush,
            });
        }
        if let Some(pause) = status.closed_for {
            self.refusal = None;
            self.close(now);
            return Step::Wait(pause);
        }
        match self.refusal {
            Some(Refusal::Unreported) => Step::Wait(Duration::ZERO),
            // The epoch was open before the refusal and after it, and cannot have closed in between:
            // that would have changed its wait from brief to full.
            Some(Refusal::Reported) if previous == Some(status) && !self.is_unguarded => {
                self.is_unguarded = true;
                self.open();
                Step::OpenUnguarded
            }
            _ if self.phase == Phase::Open => Step::Nothing,
            _ => {
                self.open();
                Step::Open
            }
        }
    }

    /// Ends the latest [`Step::Recover`].
    pub fn on_recovered(&mut self) {
        if let Some(status) = &self.status {
            (self.recovered, self.is_returning) = (Some(status.epoch.clone()), false);
        }
    }

    /// The lock script has replied `closed`. The server has to be asked.
    pub fn on_refused(&mut self, pass: &Pass, now: Instant) {
        if self.phase == Phase::Open && pass.opening == Some(self.openings) {
            self.refusal = Some(Refusal::Unreported);
            self.close(now);
        }
    }

    pub fn pin_keys(&mut self) {
        self.pins_keys = true;
        self.update_argument();
    }

    pub fn pass(&self, access: Access) -> Option<Pass> {
        let may_pass = self.is_open() || access == Access::Holder && self.status.is_some();
        may_pass.then(|| Pass {
            argument: self.argument.clone(),
            opening: self.is_open().then_some(self.openings),
        })
    }

    /// Returns the error for a request that has not passed.
    pub fn error(&self, now: Instant) -> BackendError {
        match (&self.failure, self.phase) {
            (Some(failure), _) => failure.clone(),
            (None, Phase::Unknown) => BackendError::transient("request timed out"),
            (None, Phase::Closed { since }) if now > since + MAX_DELAY => {
                BackendError::recovering().with_cause(Cause::Other)
            }
            _ => BackendError::recovering(),
        }
    }

    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed { .. })
    }

    /// Counts only the time on this socket, through any number of epochs.
    pub fn has_been_closed_for_full_wait(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Closed { since } if now >= since + GATE)
    }

    pub fn has_failure(&self) -> bool {
        self.failure.is_some()
    }

    pub fn is_unguarded(&self) -> bool {
        self.is_unguarded
    }

    /// Counts the times at which the client has had to reclaim.
    pub fn recoveries(&self) -> u64 {
        self.recoveries
    }

    pub fn key(&self) -> Option<Arc<str>> {
        Some(self.status.as_ref()?.epoch.key.clone())
    }

    fn close(&mut self, now: Instant) {
        if !self.is_closed() {
            self.phase = Phase::Closed { since: now };
        }
        self.update_argument();
    }

    fn open(&mut self) {
        (self.phase, self.refusal, self.is_returning) = (Phase::Open, None, false);
        self.openings += 1;
        self.update_argument();
    }

    fn update_argument(&mut self) {
        let Some(Status { epoch, .. }) = &self.status else {
            return;
        };
        let pin = if self.pins_keys { 'p' } else { '-' };
        let state = match self.phase {
            Phase::Open if self.follows_loss => 'l',
            Phase::Open => '-',
            Phase::Unknown | Phase::Closed { .. } => 'c',
        };
        let key = if self.is_unguarded { "" } else { &epoch.key };
        self.argument = format!("{pin}{state} {:016} {key}", epoch.began).into();
    }
}
