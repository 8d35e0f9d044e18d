//! Handoff between the tasks of one client.
//!
//! Tasks that want the same lock wait in a FIFO queue behind a single ticket. The task at the front
//! has the [`Turn`], and with it whatever its predecessor left: a granted hold, which it uses
//! without a request, or a position in the backend's queue. Inheriting the position keeps a client
//! whose tasks time out from always starting at the back.
//!
//! An exclusive holder keeps its turn until it releases. Readers and semaphore holders give it up
//! as soon as they have a [`Permit`], which they later return to the queue as a spare.
//!
//! The next task is woken by the unlock of the tokio mutex in its predecessor's turn. Each gets a
//! larger token from the range that the grant has reserved.
//!
//! Other clients do not starve: a contended hold is handed off only during the
//! [`LOCAL_HANDOFF_WINDOW`] after its grant. The last task to leave releases whatever remains.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};

use futures_util::FutureExt;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard};
use tokio::time::Instant;

use crate::engine::lease::owned::{OwnedTicket, Wait};
use crate::engine::session::ticket::Ticket;
use crate::error::LockError;
use crate::protocol::LOCAL_HANDOFF_WINDOW;
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};

#[derive(Default)]
pub struct LocalQueue {
    /// The ticket that passes from turn to turn, queued or granted. The mutex's wait list is the queue.
    slot: Arc<AsyncMutex<Option<OwnedTicket>>>,
    /// The ticket in `slot` once a task has used it, readable without having the turn.
    ticket: Mutex<Weak<Ticket>>,
    /// The number of live [`Membership`]s.
    members: AtomicUsize,
    spare_permits: Mutex<Vec<OwnedTicket>>,
    permit_returned: Notify,
    has_long_holds: AtomicBool,
    /// Counts the polls of the task at the front.
    front_polls: AtomicUsize,
}

/// Registers interest in a queue, which keeps its idle holds from being released.
pub struct Membership {
    queue: Arc<LocalQueue>,
}

/// The front of a queue: the right to use its hold and to send requests for it.
pub struct Turn {
    // Dropped before `membership`, so that the last member finds the slot unlocked.
    slot: OwnedMutexGuard<Option<OwnedTicket>>,
    membership: Membership,
}

/// A semaphore permit or a read hold that is offered to its queue when dropped.
pub struct Permit {
    /// `None` only while the permit is being consumed.
    hold: Option<OwnedTicket>,
    acquired_at: Instant,
    queue: Arc<LocalQueue>,
}

impl LocalQueue {
    pub fn join(self: &Arc<Self>) -> Membership {
        self.members.fetch_add(1, SeqCst);
        Membership {
            queue: self.clone(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.load(SeqCst) == 0
    }

    /// Returns whether the last permit was held too long to be handed off under contention.
    pub fn has_long_holds(&self) -> bool {
        self.has_long_holds.load(SeqCst)
    }

    /// Returns whether the task that has the turn has lost the lock.
    pub fn is_blocked_by_lost_hold(&self) -> bool {
        self.ticket.lock_unpoisoned().upgrade().is_some_and(|ticket| ticket.is_ended())
    }

    /// Returns a number that changes while the task at the front is being polled, or `None` if that
    /// task holds the lock.
    pub fn front_activity(&self) -> Option<usize> {
        let ticket = self.ticket.lock_unpoisoned().upgrade();
        let is_holding = ticket.is_some_and(|ticket| ticket.is_in_use());
        (!is_holding).then(|| self.front_polls.load(Relaxed))
    }

    /// Takes a usable spare permit, releasing any unusable ones.
    pub fn take_spare_permit(self: &Arc<Self>) -> Option<Permit> {
        loop {
            let hold = self.spare_permits.lock_unpoisoned().pop()?;
            if hold.ticket.begin_use().is_some() {
                return Some(Permit::new(hold, self.clone()));
            }
        }
    }

    async fn wait_for_spare_permit(self: &Arc<Self>) -> Permit {
        loop {
            match self.take_spare_permit() {
                Some(permit) => return permit,
                None => self.permit_returned.notified().await,
            }
        }
    }
}

impl Membership {
    pub async fn turn(self) -> Turn {
        Turn {
            slot: self.queue.slot.clone().lock_owned().await,
            membership: self,
        }
    }

    pub fn try_turn(self) -> Option<Turn> {
        Some(Turn {
            slot: self.queue.slot.clone().try_lock_owned().ok()?,
            membership: self,
        })
    }

    fn has_other_members(&self) -> bool {
        self.queue.members.load(SeqCst) > 1
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        if self.queue.members.fetch_sub(1, SeqCst) == 1 {
            // If the slot is locked, a new member has already inherited the hold.
            if let Ok(mut slot) = self.queue.slot.try_lock() {
                *slot = None;
            }
            // Bound first, so that the releases are sent outside the mutex.
            let spare_permits = mem::take(&mut *self.queue.spare_permits.lock_unpoisoned());
            drop(spare_permits);
        }
    }
}

impl Turn {
    pub fn queue(&self) -> &Arc<LocalQueue> {
        &self.membership.queue
    }

    pub fn hold(&self) -> &OwnedTicket {
        self.slot.as_ref().expect("a guard's turn has a hold")
    }

    pub fn has_successor(&self) -> bool {
        self.membership.has_other_members()
    }

    /// Releases whatever the previous task left.
    pub fn discard_hold(&mut self) {
        *self.queue().ticket.lock_unpoisoned() = Weak::new();
        *self.slot = None;
    }

    /// Uses the hold that the previous task left, and returns a fencing token.
    pub fn try_inherit(&mut self) -> Option<i64> {
        self.slot.as_mut()?.begin_use().inspect(|_| self.publish_ticket())
    }

    /// Acquires the lock with the previous task's ticket, or else with a new one.
    pub async fn acquire(
        &mut self,
        new_ticket: impl FnOnce() -> OwnedTicket,
        wait: &Wait<'_>,
    ) -> Result<Option<i64>, LockError> {
        if let Some(token) = self.try_inherit() {
            return Ok(Some(token));
        }
        if let Some(hold) = &*self.slot
            && !hold.refill_tokens().boxed().await
        {
            *self.slot = None;
        }
        let hold = self.slot.get_or_insert_with(|| {
            *self.membership.queue.ticket.lock_unpoisoned() = Weak::new();
            new_ticket()
        });
        let token = {
            let mut acquire = pin!(hold.acquire(wait));
            let front_polls = &self.membership.queue.front_polls;
            poll_fn(|cx| {
                front_polls.fetch_add(1, Relaxed);
                acquire.as_mut().poll(cx)
            })
            .await?
        };
        Ok(token.inspect(|_| self.publish_ticket()))
    }

    fn publish_ticket(&self) {
        self.queue().front_polls.fetch_add(1, Relaxed);
        *self.queue().ticket.lock_unpoisoned() = Arc::downgrade(&self.hold().ticket);
    }

    /// Acquires a permit from another task or from the backend, whichever has one first.
    pub async fn acquire_permit(
        &mut self,
        new_ticket: impl FnOnce() -> OwnedTicket,
        wait: &Wait<'_>,
    ) -> Result<Option<Permit>, LockError> {
        let queue = self.queue().clone();
        let token = tokio::select! {
            biased;
            permit = queue.wait_for_spare_permit() => {
                queue.front_polls.fetch_add(1, Relaxed);
                return Ok(Some(permit));
            }
            token = self.acquire(new_ticket, wait) => token?,
        };
        Ok(token.and_then(|_| Some(Permit::new(self.slot.take()?, queue))))
    }

    /// Leaves the hold to the next task, or returns it if it must be released.
    pub fn hand_off(mut self) -> Option<OwnedTicket> {
        if self.has_successor() && self.hold().ticket.try_hand_off() {
            None
        } else {
            self.slot.take()
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        drop(self.slot.take_if(|hold| !hold.ticket.end_use()));
    }
}

impl Permit {
    pub fn new(hold: OwnedTicket, queue: Arc<LocalQueue>) -> Self {
        Self {
            acquired_at: hold.ticket.now(),
            hold: Some(hold),
            queue,
        }
    }

    pub fn hold(&self) -> &OwnedTicket {
        self.hold.as_ref().expect("a live permit has a hold")
    }

    /// Takes the hold without offering it to the queue.
    pub fn into_hold(mut self) -> OwnedTicket {
        self.hold.take().expect("a live permit has a hold")
    }

    /// Leaves the hold to the next task, or returns it if it must be released.
    pub fn hand_off(mut self) -> Option<OwnedTicket> {
        self.offer_to_queue()
    }

    fn offer_to_queue(&mut self) -> Option<OwnedTicket> {
        let hold = self.hold.take()?;
        // If all other members leave concurrently, dropping this releases the spare permit.
        let membership = self.queue.join();
        self.queue.has_long_holds.store(
            hold.ticket.now() - self.acquired_at > LOCAL_HANDOFF_WINDOW,
            SeqCst,
        );
        if !membership.has_other_members() || !hold.ticket.try_hand_off() {
            return Some(hold);
        }
        self.queue.spare_permits.lock_unpoisoned().push(hold);
        self.queue.permit_returned.notify_one();
        None
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.offer_to_queue();
    }
}
