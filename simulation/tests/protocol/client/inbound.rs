//! Handles script replies and pub/sub messages.

use super::ticket::{State, TicketId};
use super::{Call, Client, ClientBug, HANDOFF_LEASE, Notification, OOM_REPLY};
use crate::{MILLI, Micros};

impl Client {
    pub fn handle_reply(&mut self, now: Micros, call: &Call, reply: &str) {
        let lease_start = self.lease_start(now, call.sent_at);
        let deadline = lease_start + self.validity(self.lease);
        let handoff_validity = self.validity(HANDOFF_LEASE.min(self.lease));
        let accepts_late_reply = self.has_bug(ClientBug::LateReplyAdvancesLeaseStart);

        let id = ticket_id(&call.ticket);
        let Some(ticket) = self.tickets.get_mut(&id) else {
            return;
        };
        let fields: Vec<_> = reply.split(' ').collect();
        ticket.has_reply = true;
        ticket.is_contended |= matches!(fields[..], ["granted", _, "1"]);
        match (call.operation, fields[0], &mut ticket.state) {
            ("acquire" | "try", "granted", State::Waiting) => {
                self.mark_granted(now, id, fields[1], deadline)
            }
            // A hold that has expired locally is never revived.
            ("acquire" | "try" | "renew", "granted", State::Held { valid_until, .. })
                if *valid_until > now =>
            {
                *valid_until = deadline.max(*valid_until);
            }
            // A later reply may follow an expired handoff whose message is still in flight.
            ("acquire", "queued", State::Waiting)
                if now - ticket.earliest_grant < handoff_validity || accepts_late_reply =>
            {
                ticket.earliest_grant = lease_start;
            }
            ("acquire" | "try", "busy" | "deadlock" | OOM_REPLY, State::Waiting) => {
                self.notifications.extend(ticket.waiters.drain(..).map(Notification::Rejected));
                if ticket.calls_sent == 1 && reply != OOM_REPLY {
                    self.tickets.remove(&id);
                } else {
                    self.release_ticket(now, id);
                }
            }
            ("renew", "gone", State::Held { .. }) | ("keep", "gone", State::Keeping { .. }) => {
                self.mark_lost(now, id)
            }
            ("keep", "granted", State::Keeping { .. })
            | ("release" | "free", "done" | "gone", _) => {
                self.tickets.remove(&id);
            }
            _ => {}
        }
    }

    pub fn handle_message(&mut self, now: Micros, message: &str) {
        let fields: Vec<_> = message.split(' ').collect();
        if fields[1].ends_with(".grace") {
            // The period has ended, and with it the client's queue entries.
            return self.resync(now);
        }
        let id = ticket_id(fields[1]);
        let Some(ticket) = self.tickets.get_mut(&id) else {
            if fields[0] != "gone" && !self.has_bug(ClientBug::IgnoresUnknownTickets) {
                self.outbox.push(Call::revoke(fields[1], now));
            }
            return;
        };
        match (&fields[..], ticket.state) {
            (&["granted", _, token, lease_ms, contended, _], State::Waiting) => {
                ticket.is_contended |= contended == "1";
                let earliest_grant = ticket.earliest_grant;
                let lease = lease_ms.parse::<i64>().expect("a numeric lease") * MILLI;
                let deadline = self.lease_start(now, earliest_grant) + self.validity(lease);
                self.mark_granted(now, id, token, deadline);
            }
            (["wanted", ..], _) => ticket.is_contended = true,
            (["gone", ..], State::Held { .. }) if ticket.is_in_use() => self.mark_lost(now, id),
            (["gone", ..], _) => self.resync(now),
            _ => {}
        }
    }

    fn mark_granted(&mut self, now: Micros, id: TicketId, token: &str, valid_until: Micros) {
        self.ticket(id).state = State::Held {
            token: token.parse().expect("a numeric token"),
            granted_at: now,
            valid_until,
        };
        self.notifications.push(Notification::Granted(id));
    }

    fn lease_start(&self, received_at: Micros, earliest_grant: Micros) -> Micros {
        if self.has_bug(ClientBug::LeaseStartsAtReceipt) {
            received_at
        } else {
            earliest_grant
        }
    }

    /// Returns the lease minus the margin for clock drift.
    fn validity(&self, lease: Micros) -> Micros {
        if self.has_bug(ClientBug::NoDriftMargin) {
            lease * 102 / 100
        } else {
            lease * 99 / 100 - 10 * MILLI
        }
    }
}

fn ticket_id(ticket: &str) -> TicketId {
    let (_client, number) = ticket.split_once(':').expect("<client>:<number>");
    number.parse().expect("a ticket number")
}
