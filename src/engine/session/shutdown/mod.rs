//! How a client ends: through [`close`], or when its program [`exit`]s without it.
//!
//! Both drive the one [`lifecycle`].

pub(super) mod close;
pub mod exit;
pub mod lifecycle;

use std::sync::Arc;

use self::exit::Exit;
use self::lifecycle::{Lifecycle, Origin, Stage};
use super::Session;
use super::link::Location;
use super::release::deferred;
use super::ticket::Ticket;
use crate::error::LockError;

pub struct Shutdown {
    lifecycle: Arc<Lifecycle>,
    exit: Exit,
}

impl Shutdown {
    pub(super) fn new() -> Self {
        Self {
            lifecycle: Lifecycle::new(),
            exit: Exit::new(),
        }
    }

    pub fn lifecycle(&self) -> &Arc<Lifecycle> {
        &self.lifecycle
    }

    pub(super) fn ensure_open(&self) -> Result<(), LockError> {
        if self.lifecycle.has_reached(Stage::Releasing) {
            return Err(LockError::Closed);
        }
        Ok(())
    }

    pub fn is_closed(&self) -> bool {
        self.lifecycle.has_reached(Stage::Closed)
    }

    /// Returns whether the client was closed by the shutdown of its runtime.
    pub fn is_runtime_gone(&self) -> bool {
        self.exit.is_runtime_gone()
    }
}

impl Session {
    /// Fails if a task that runs until `close` would end at once, or would never be polled.
    pub fn ensure_can_spawn(&self) -> Result<(), LockError> {
        if self.link.locate_caller() == Location::ForkedChild {
            self.link.ensure_usable(Location::ForkedChild)?;
        }
        self.shutdown.lifecycle.admit(|| Origin::NewWork)
    }
}

/// Ends every ticket of a client that is no longer open, and returns them unreleased.
fn abandon_tickets(session: &Session) -> Vec<Arc<Ticket>> {
    // The registry has these too.
    deferred::take_all(session);
    let tickets = session.registry.take_all();
    for ticket in &tickets {
        ticket.abandon();
    }
    session.waiting.wake_all();
    tickets
}
