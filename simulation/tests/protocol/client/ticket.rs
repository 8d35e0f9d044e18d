//! The model client's record of one acquisition attempt.

use std::collections::VecDeque;

use crate::{MILLI, Micros};

pub const TOKENS_PER_GRANT: i64 = 64;
/// How long after its grant a contended hold may still be handed off locally.
const LOCAL_HANDOFF_WINDOW: Micros = 10 * MILLI;

pub type TaskId = usize;
pub type TicketId = u64;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Request {
    pub permits: i64,
    pub limit: i64,
    pub owner: Option<&'static str>,
    /// Whether to queue if the lock is held.
    pub waits: bool,
    /// Whether local tasks may use one ticket, for local handoff or shared reads.
    pub shares_ticket: bool,
    pub is_fair: bool,
}

impl Request {
    pub fn ticket(&self, client: &str, id: TicketId) -> String {
        format!("{client}:{}{id}", if self.is_fair { "0" } else { "" })
    }

    pub fn is_exclusive(&self) -> bool {
        self.permits == self.limit
    }
}

#[derive(Clone, Copy, Default)]
pub enum State {
    #[default]
    Waiting,
    Held {
        token: i64,
        granted_at: Micros,
        valid_until: Micros,
    },
    Keeping {
        duration: Micros,
        valid_until: Micros,
    },
    Releasing,
}

#[derive(Default)]
pub struct Ticket {
    pub request: Request,
    pub state: State,
    /// No handoff can have happened before this time, so a handoff lease is measured from it.
    pub earliest_grant: Micros,
    pub is_contended: bool,
    pub waiters: VecDeque<TaskId>,
    pub holders: Vec<TaskId>,
    pub tasks_served: i64,
    pub calls_sent: u32,
    pub last_sent_at: Micros,
    pub has_reply: bool,
    pub has_sent_keep: bool,
}

impl Ticket {
    pub fn is_in_use(&self) -> bool {
        !self.holders.is_empty()
    }

    pub fn is_valid(&self, now: Micros) -> bool {
        matches!(self.state, State::Held { valid_until, .. } if valid_until > now)
    }

    /// Whether another task may use this ticket.
    pub fn can_serve_more(&self, now: Micros) -> bool {
        match self.state {
            State::Waiting => true,
            State::Held { granted_at, .. } => {
                self.is_valid(now)
                    && self.tasks_served < TOKENS_PER_GRANT - 1
                    && (!self.is_contended || now - granted_at < LOCAL_HANDOFF_WINDOW)
            }
            State::Keeping { .. } | State::Releasing => false,
        }
    }
}
