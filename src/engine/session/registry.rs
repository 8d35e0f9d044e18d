//! Every ticket that the backend may know.
//!
//! A cache can have millions of holds that need nothing for minutes. Those are *idle*, and the
//! watchdog does not visit them until their renewal is due.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use tokio::time::Instant;

use super::ticket::Ticket;
use crate::clock::Clock;
use crate::protocol::{Backend, Request, TicketAlphabet, TicketTags, ticket_number};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub struct Registry {
    clock: Clock,
    alphabet: TicketAlphabet,
    client_id: String,
    tickets: Mutex<Tickets>,
    last_sequence: AtomicU64,
    /// Saves an allocation for each ticket.
    id_buffer: Mutex<String>,
}

/// Ordered by sequence number, to keep simulations deterministic.
#[derive(Default)]
struct Tickets {
    active: BTreeMap<u64, Arc<Ticket>>,
    idle: BTreeMap<u64, Idle>,
    /// The same tickets as `idle`, by the time at which they become active again.
    schedule: BTreeSet<(Instant, u64)>,
}

struct Idle {
    ticket: Arc<Ticket>,
    until: Instant,
}

impl Tickets {
    fn iter(&self) -> impl Iterator<Item = &Arc<Ticket>> {
        self.active.values().chain(self.idle.values().map(|idle| &idle.ticket))
    }

    fn remove_idle(&mut self, sequence: u64) -> Option<Arc<Ticket>> {
        let Idle { ticket, until } = self.idle.remove(&sequence)?;
        self.schedule.remove(&(until, sequence));
        Some(ticket)
    }
}

impl Registry {
    pub(super) fn new(backend: &dyn Backend, client_id: &str) -> Self {
        Self {
            clock: backend.clock(),
            alphabet: backend.capabilities().ticket_alphabet,
            client_id: client_id.to_owned(),
            tickets: Mutex::default(),
            last_sequence: AtomicU64::new(0),
            id_buffer: Mutex::default(),
        }
    }

    /// Creates a ticket, whose request `request_for` builds from the new ID.
    pub(in crate::engine) fn register(
        &self,
        tags: &TicketTags,
        request_for: impl FnOnce(Arc<str>) -> Request,
    ) -> Arc<Ticket> {
        // The number is also the current time, which lets `inspect` show how long a ticket has waited.
        let micros = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        self.last_sequence.fetch_max(micros, Relaxed);
        let sequence = self.last_sequence.fetch_add(1, Relaxed) + 1;
        let request = request_for(self.ticket_id(tags, sequence));
        let ticket = Arc::new(Ticket::new(request, sequence, self.clock));
        self.tickets.lock_unpoisoned().active.insert(sequence, ticket.clone());
        ticket
    }

    /// Returns whether the ticket was registered.
    pub(in crate::engine) fn unregister(&self, ticket: &Ticket) -> bool {
        let mut tickets = self.tickets.lock_unpoisoned();
        tickets.active.remove(&ticket.sequence).is_some()
            || tickets.remove_idle(ticket.sequence).is_some()
    }

    /// Visits the tickets that may need the watchdog before `horizon`.
    pub(in crate::engine) fn visit_active(
        &self,
        horizon: Instant,
        mut visit: impl FnMut(&Arc<Ticket>),
    ) {
        let tickets = &mut *self.tickets.lock_unpoisoned();
        while let Some(&(until, sequence)) = tickets.schedule.first()
            && until <= horizon
            && let Some(ticket) = tickets.remove_idle(sequence)
        {
            tickets.active.insert(sequence, ticket);
        }
        tickets.active.retain(|&sequence, ticket| {
            let Some(until) = ticket.idle_until().filter(|until| *until > horizon) else {
                visit(ticket);
                return true;
            };
            let ticket = ticket.clone();
            tickets.idle.insert(sequence, Idle { ticket, until });
            tickets.schedule.insert((until, sequence));
            false
        });
    }

    pub(in crate::engine) fn has_idle(&self) -> bool {
        !self.tickets.lock_unpoisoned().idle.is_empty()
    }

    pub(super) fn take_all(&self) -> Vec<Arc<Ticket>> {
        let tickets = mem::take(&mut *self.tickets.lock_unpoisoned());
        tickets.iter().cloned().collect()
    }

    /// Runs `action` while no ticket can be registered or removed.
    pub(super) fn while_unchanged<T>(&self, action: impl FnOnce() -> T) -> T {
        let _tickets = self.tickets.lock_unpoisoned();
        action()
    }

    pub(super) fn get(&self, id: &str) -> Option<Arc<Ticket>> {
        let sequence = ticket_number(id)?;
        let tickets = self.tickets.lock_unpoisoned();
        let idle = || tickets.idle.get(&sequence).map(|idle| &idle.ticket);
        let ticket = tickets.active.get(&sequence).or_else(idle);
        ticket.filter(|ticket| *ticket.request.ticket == *id).cloned()
    }

    pub(in crate::engine) fn filter(
        &self,
        predicate: impl Fn(&Ticket) -> bool,
    ) -> Vec<Arc<Ticket>> {
        let tickets = self.tickets.lock_unpoisoned();
        tickets.iter().filter(|ticket| predicate(ticket)).cloned().collect()
    }

    pub(in crate::engine) fn any(&self, predicate: impl Fn(&Ticket) -> bool) -> bool {
        self.tickets.lock_unpoisoned().iter().any(|ticket| predicate(ticket))
    }

    pub(super) fn for_each(&self, action: impl Fn(&Ticket)) {
        self.tickets.lock_unpoisoned().iter().for_each(|ticket| action(ticket));
    }

    /// Makes the holds on `lock` lost, after `remove` has removed each from the backend. Returns
    /// whether there were any.
    pub fn forget_holds(&self, lock: &str, remove: impl Fn(&Request)) -> bool {
        let held = self.filter(|ticket| *ticket.request.lock == *lock && ticket.is_held());
        for ticket in &held {
            remove(&ticket.request);
            ticket.on_not_held(ticket.now());
        }
        !held.is_empty()
    }

    fn ticket_id(&self, tags: &TicketTags, sequence: u64) -> Arc<str> {
        let mut buffer = self.id_buffer.lock_unpoisoned();
        buffer.clear();
        tags.write_ticket(&self.client_id, sequence, self.alphabet, &mut buffer);
        buffer.as_str().into()
    }
}
