//! Messages about the connection to the backend, which have a target of their own.

use std::fmt::Display;
use std::mem;
use std::sync::Mutex;

use tracing::{info, warn};

#[cfg(feature = "driver")]
use super::throttled::Throttle;
use crate::sync::MutexExt;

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

/// Reports a server that is out of memory, through a [`Throttle`].
#[cfg(feature = "driver")]
#[derive(Default)]
pub struct FullServerLog(Mutex<Throttle>);

#[cfg(feature = "driver")]
impl FullServerLog {
    pub fn refused(&self, failure: &impl Display) {
        if self.0.lock_unpoisoned().admit() {
            warn!(target: ConnectionLog::TARGET, %failure, "the server is out of memory and refuses requests");
        }
    }
}

pub fn refresh_failed(server: &impl Display, failure: &impl Display) {
    warn!(target: ConnectionLog::TARGET, %server, %failure, "cannot refresh the credentials; retrying");
}

#[cfg(feature = "zookeeper")]
pub fn suspicious_password(problem: &str) {
    warn!(target: ConnectionLog::TARGET, "ZooKeeper may deny access: {problem}");
}

pub fn disconnected() {
    #[cfg(feature = "metrics")]
    metrics::counter!("lockwright_reconnects_total").increment(1);
}
