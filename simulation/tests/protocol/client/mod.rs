//! A minimal client that follows the rules in `src/protocol/mod.rs`.
//!
//! It does no I/O: each input carries the local time, and output accumulates in `outbox` and
//! `notifications`. This file handles tasks, starting at [`Client::acquire`]; `inbound` handles
//! replies and messages, and `watchdog` handles timers.

use std::collections::BTreeMap;
use std::mem::take;

use crate::{MILLI, Micros, SECOND};
pub use ticket::{Request, TOKENS_PER_GRANT, TaskId, TicketId};
use ticket::{State, Ticket};

mod inbound;
mod ticket;
mod watchdog;

const HANDOFF_LEASE: Micros = 5 * SECOND;
/// Stands for an error reply from a server at `maxmemory`.
pub const OOM_REPLY: &str = "OOM";

/// A deliberate violation of one client rule.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ClientBug {
    LeaseStartsAtReceipt,
    NoDriftMargin,
    LateReplyAdvancesLeaseStart,
    IgnoresUnknownTickets,
    OwnersShareTickets,
    NeverRechecks,
}

/// One call of the lock script.
#[derive(Clone, Debug)]
pub struct Call {
    pub operation: &'static str,
    pub ticket: String,
    /// `<permits> <limit> <lease ms> <owner>`
    pub request: String,
    pub sent_at: Micros,
}

impl Call {
    pub fn revoke(ticket: &str, sent_at: Micros) -> Self {
        Self {
            operation: "end",
            ticket: ticket.to_owned(),
            request: String::new(),
            sent_at,
        }
    }
}

pub enum Notification {
    /// The future waiting on this ticket should be polled, by calling [`Client::admit_tasks`].
    Granted(TicketId),
    Acquired {
        task: TaskId,
        token: i64,
    },
    Rejected(TaskId),
    /// A hold was lost while in use.
    Lost,
}

#[derive(Default)]
pub struct Client {
    pub name: String,
    pub outbox: Vec<Call>,
    pub notifications: Vec<Notification>,
    lease: Micros,
    bug: Option<ClientBug>,
    /// Each ticket, from its first call until the server acknowledges its release.
    tickets: BTreeMap<TicketId, Ticket>,
    last_ticket: TicketId,
}

impl Client {
    pub fn new(name: String, lease: Micros, bug: Option<ClientBug>) -> Self {
        Self {
            name,
            lease,
            bug,
            ..Self::default()
        }
    }

    /// Returns the ticket and request of each hold that is in use and considered valid.
    pub fn active_holds(&self, now: Micros) -> impl Iterator<Item = (String, &Request)> {
        self.tickets
            .iter()
            .filter(move |(_, ticket)| ticket.is_in_use() && ticket.is_valid(now))
            .map(|(id, ticket)| (ticket.request.ticket(&self.name, *id), &ticket.request))
    }

    /// Starts acquiring the lock for a task, joining an existing ticket if possible.
    pub fn acquire(&mut self, now: Micros, task: TaskId, request: Request) {
        let may_share = request.shares_ticket
            && (request.owner.is_none() || self.has_bug(ClientBug::OwnersShareTickets));
        let joinable = self.tickets.iter().find(|(_, ticket)| {
            let has_local_queue =
                request.is_exclusive() && matches!(ticket.state, State::Held { .. });
            may_share
                && ticket.request == request
                && (ticket.can_serve_more(now) || has_local_queue)
        });
        let id = match joinable {
            Some((&id, _)) => id,
            None => self.open_ticket(now, request),
        };
        self.ticket(id).waiters.push_back(task);
        self.admit_tasks(now, id);
    }

    /// Gives the lock to as many of the ticket's waiting tasks as its hold allows.
    pub fn admit_tasks(&mut self, now: Micros, id: TicketId) {
        while let Some(ticket) = self.tickets.get_mut(&id)
            && let State::Held {
                mut token,
                valid_until,
                ..
            } = ticket.state
            && let Some(&task) = ticket.waiters.front()
        {
            if !ticket.is_in_use() {
                if valid_until - now < HANDOFF_LEASE.min(self.lease) / 3 {
                    // The lease could expire before its first renewal, so confirm it first.
                    ticket.state = State::Waiting;
                    return self.send(now, id);
                }
            } else if ticket.request.is_exclusive() {
                return;
            } else if !ticket.can_serve_more(now) {
                return self.reassign_waiters(now, id);
            }
            if ticket.request.is_exclusive() {
                token += ticket.tasks_served;
            }
            ticket.waiters.pop_front();
            ticket.holders.push(task);
            ticket.tasks_served += 1;
            self.notifications.push(Notification::Acquired { task, token });
        }
    }

    /// Cancels a waiting task or ends its critical section, optionally leaving a kept hold.
    pub fn release(&mut self, now: Micros, task: TaskId, keep_for: Option<Micros>) {
        let has_task =
            |ticket: &Ticket| ticket.waiters.contains(&task) || ticket.holders.contains(&task);
        let Some((&id, ticket)) = self.tickets.iter_mut().find(|(_, ticket)| has_task(ticket))
        else {
            return;
        };
        let was_holder = ticket.holders.contains(&task);
        ticket.waiters.retain(|&other| other != task);
        ticket.holders.retain(|&other| other != task);
        match (ticket.state, keep_for) {
            _ if ticket.is_in_use() => {}
            (State::Held { valid_until, .. }, Some(duration))
                if was_holder && valid_until > now =>
            {
                ticket.state = State::Keeping {
                    duration,
                    valid_until,
                };
                self.send(now, id);
                self.reassign_waiters(now, id);
            }
            _ if !ticket.waiters.is_empty() && ticket.can_serve_more(now) => {
                self.admit_tasks(now, id)
            }
            _ => self.release_ticket(now, id),
        }
    }

    fn open_ticket(&mut self, now: Micros, request: Request) -> TicketId {
        self.last_ticket += 1;
        let ticket = Ticket {
            request,
            earliest_grant: now,
            ..Ticket::default()
        };
        self.tickets.insert(self.last_ticket, ticket);
        self.send(now, self.last_ticket);
        self.last_ticket
    }

    fn release_ticket(&mut self, now: Micros, id: TicketId) {
        let ticket = self.ticket(id);
        ticket.state = State::Releasing;
        ticket.holders.clear();
        self.send(now, id);
        self.reassign_waiters(now, id);
    }

    fn mark_lost(&mut self, now: Micros, id: TicketId) {
        self.notifications.push(Notification::Lost);
        self.release_ticket(now, id);
    }

    /// Moves the ticket's waiting tasks to another ticket.
    fn reassign_waiters(&mut self, now: Micros, id: TicketId) {
        let ticket = self.ticket(id);
        let request = ticket.request;
        for task in take(&mut ticket.waiters) {
            self.acquire(now, task, request);
        }
    }

    /// Sends the call that corresponds to the ticket's state.
    fn send(&mut self, now: Micros, id: TicketId) {
        let lease = self.lease;
        let ticket = self.ticket(id);
        ticket.last_sent_at = now;
        ticket.has_reply = false;
        ticket.calls_sent += 1;
        let request = ticket.request;
        let (operation, lease) = match ticket.state {
            State::Waiting if request.waits => ("acquire", lease),
            State::Waiting => ("try", lease),
            State::Held { .. } => ("renew", lease),
            State::Keeping { duration, .. } => ("keep", duration),
            State::Releasing if ticket.has_sent_keep => ("release", lease),
            State::Releasing => ("free", lease),
        };
        ticket.has_sent_keep |= operation == "keep";
        let owner = request.owner.unwrap_or_default();
        self.outbox.push(Call {
            operation,
            ticket: request.ticket(&self.name, id),
            request: format!(
                "{} {} {} {owner}",
                request.permits,
                request.limit,
                lease / MILLI
            ),
            sent_at: now,
        });
    }

    fn ticket(&mut self, id: TicketId) -> &mut Ticket {
        self.tickets.get_mut(&id).expect("a registered ticket")
    }

    fn has_bug(&self, bug: ClientBug) -> bool {
        self.bug == Some(bug)
    }
}
