//! Warnings for a wait that cannot end, because the waiter's own task stands in its way.
//!
//! A warning needs a guard that held the lock before the wait began, and still does. Siblings that
//! take turns therefore cause none, however long their queue is.
//!
//! Any holder of a semaphore can free a permit, so a wait below a caller that holds one is reported only
//! if the client has acquired no permit for a whole interval.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::strategy::Acquire;
use super::table::{LastAcquire, LockEntry};
use crate::engine::reentry::call_stack::CallStack;
use crate::engine::reentry::holder::Holder;
use crate::engine::reentry::record::{GuardId, Mode};
use crate::engine::reentry::runner::Runner;
use crate::engine::session::Session;
use crate::engine::session::ticket::{Ticket, User};
use crate::protocol::Kind;
use crate::telemetry::DeadlockCause;

const CHECK_INTERVAL: Duration = Duration::from_millis(900);

/// A guard of the current task that keeps an acquire waiting.
pub struct Suspect {
    entry: Arc<LockEntry>,
    mode: Mode,
    guard: SuspectGuard,
}

enum SuspectGuard {
    /// A bare guard, identified by its token because the ticket can pass to another task.
    Ticket(Arc<Ticket>, i64),
    Holder(Arc<Holder>, GuardId),
    /// An enclosing call that holds a permit of the same semaphore.
    Permit {
        holder: Arc<Holder>,
        guard: GuardId,
    },
    /// An enclosing call of another client, which may or may not use the waiter's backend.
    OtherClient {
        holder: Arc<Holder>,
        guard: GuardId,
        waiter: Arc<Session>,
    },
}

/// The holders of a semaphore can share a token, and the tasks of a client can share a ticket.
#[derive(PartialEq)]
struct AcquireId {
    ticket_sequence: u64,
    token: i64,
}

impl Acquire<'_> {
    /// Returns the guard in this task that the acquire, which has just begun to wait, waits for.
    pub fn suspect(&self, entry: &Arc<LockEntry>) -> Option<Suspect> {
        let guard = match self.find(entry).ok()? {
            _ if self.options.kind.is_semaphore() => self.enclosing_permit(entry)?,
            Some(found) => {
                let caller = Some(found.caller_guard()?);
                let guard = found.holder.inspect(|it| it.newest_guard_below(caller))?;
                SuspectGuard::Holder(found.holder, guard)
            }
            None => other_client(entry).or_else(|| self.last_acquire(entry))?,
        };
        let suspect = Suspect {
            entry: entry.clone(),
            mode: self.options.kind.into(),
            guard,
        };
        suspect.runner().map(|_| suspect)
    }

    fn enclosing_permit(&self, entry: &LockEntry) -> Option<SuspectGuard> {
        CallStack::find(&entry.name, |view, is_held| {
            let (holder, guard) = view.holder().filter(|_| is_held)?;
            self.is_same_lock(entry, view).then(|| SuspectGuard::Permit {
                holder: holder.clone(),
                guard,
            })
        })
    }

    fn last_acquire(&self, entry: &LockEntry) -> Option<SuspectGuard> {
        match entry.last_acquire()? {
            LastAcquire::Ticket(ticket) => {
                let ticket = ticket.upgrade()?;
                let token = ticket.last_token();
                Some(SuspectGuard::Ticket(ticket, token))
            }
            LastAcquire::Holder(holder) => {
                let holder = holder.upgrade()?;
                let guard = holder.inspect(|record| record.newest_guard_below(None))?;
                Some(SuspectGuard::Holder(holder, guard))
            }
        }
    }
}

fn other_client(entry: &LockEntry) -> Option<SuspectGuard> {
    CallStack::find(&entry.name, |view, is_held| {
        let (holder, guard) = view.holder().filter(|_| is_held)?;
        (!Arc::ptr_eq(&holder.session, entry.session())).then(|| SuspectGuard::OtherClient {
            holder: holder.clone(),
            guard,
            waiter: entry.session().clone(),
        })
    })
}

impl Suspect {
    /// Logs a warning if the guard turns out to be stuck. Completes after that, or once it has ended.
    pub async fn watch(&self) {
        loop {
            let before = self.latest_acquire();
            sleep(CHECK_INTERVAL).await;
            let Some(runner) = self.runner() else {
                return;
            };
            let cause = match (&self.guard, runner) {
                (SuspectGuard::OtherClient { .. }, _) if !self.holds_same_lock().await => return,
                (SuspectGuard::Permit { .. }, _) if self.latest_acquire() != before => continue,
                (SuspectGuard::Permit { .. }, _) => DeadlockCause::NestedPermit,
                _ if !self.conflicts() => continue,
                (SuspectGuard::OtherClient { .. }, _) => DeadlockCause::OtherClient,
                (_, Runner::Future(future)) => match future.upgrade() {
                    Some(future) if future.is_suspended().await => DeadlockCause::SuspendedSibling,
                    _ => continue,
                },
                _ => DeadlockCause::BareGuard,
            };
            if self.runner().is_some() {
                self.entry.deadlocks().suspected(&self.entry.name, cause);
            }
            return;
        }
    }

    /// Returns this client's latest acquire of the name, if that is still held.
    fn latest_acquire(&self) -> Option<AcquireId> {
        let ticket = match self.entry.last_acquire()? {
            LastAcquire::Ticket(ticket) => ticket.upgrade()?,
            LastAcquire::Holder(holder) => holder.upgrade()?.ticket(),
        };
        Some(AcquireId {
            ticket_sequence: ticket.sequence,
            token: ticket.last_token(),
        })
    }

    /// Returns what runs under the guard, while that is held by the current task.
    fn runner(&self) -> Option<Runner> {
        let runner = match &self.guard {
            SuspectGuard::Ticket(ticket, token) => {
                let is_same_guard = ticket.last_token() == *token;
                Runner::Task(ticket.user().filter(|_| is_same_guard)?)
            }
            SuspectGuard::Holder(holder, guard) if holder.is_held_by(*guard) => {
                holder.inspect(|record| record.runner(*guard).cloned())?
            }
            SuspectGuard::Permit { holder, guard }
            | SuspectGuard::OtherClient { holder, guard, .. }
                if holder.is_held_by(*guard) =>
            {
                return Some(Runner::current());
            }
            _ => return None,
        };
        let user = match &runner {
            Runner::Task(user) => *user,
            Runner::Future(future) => future.upgrade()?.user,
            Runner::Blocking => return None,
        };
        (user == User::current()).then_some(runner)
    }

    /// A reader is in the way of another only if a writer waits between them.
    fn conflicts(&self) -> bool {
        let ticket = match &self.guard {
            SuspectGuard::Ticket(ticket, _) => ticket.clone(),
            SuspectGuard::Holder(holder, _)
            | SuspectGuard::Permit { holder, .. }
            | SuspectGuard::OtherClient { holder, .. } => holder.ticket(),
        };
        self.mode == Mode::Write || ticket.request.kind != Kind::Read || ticket.is_contended()
    }

    /// Asks the waiter's backend whether the other client's ticket is among the lock's holders.
    async fn holds_same_lock(&self) -> bool {
        let SuspectGuard::OtherClient { holder, waiter, .. } = &self.guard else {
            return true;
        };
        let ticket = holder.ticket();
        let holders = waiter.backend.holders(&self.entry.name).await.unwrap_or_default();
        holders.iter().any(|holder| *holder.ticket == *ticket.request.ticket)
    }
}
