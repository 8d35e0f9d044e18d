//! A read hold that guards a cached value rather than a running task.
//!
//! It needs no task of its own: the watchdog renews it, and event dispatch releases it as soon as a
//! writer waits. After a disconnect it is not trusted until a renewal shows that it still exists,
//! which for a long lease is sent only when the value is looked up.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::engine::lease::owned::OwnedTicket;
use crate::engine::session::Session;
use crate::engine::session::release::deferred::defer;
use crate::engine::session::renewal::{apply_renewal, confirm};
use crate::engine::session::ticket::{Ticket, Validity};
use crate::engine::session::window::Priority;
use crate::error::LockError;
use crate::protocol::{BackendError, Feature, Operation, Reply};

pub struct CachedRead {
    session: Arc<Session>,
    pub ticket: Arc<Ticket>,
}

impl CachedRead {
    /// Takes over a read hold. If it is already contended, releases it instead.
    pub fn new(hold: OwnedTicket) -> Option<Self> {
        let session = hold.session.clone();
        // A lazy client learns only after its first acquire that the server has no such events.
        let hears_of_writers = session.capabilities().supports(Feature::ContentionEvents);
        (hears_of_writers && hold.ticket.move_to_background()).then(|| Self {
            session,
            ticket: hold.into_ticket(),
        })
    }

    /// Like [`is_unbroken`], and `false` after an error.
    pub fn is_unbroken(&self) -> impl Future<Output = bool> + Send + use<> {
        let (session, ticket) = (self.session.clone(), self.ticket.clone());
        async move { is_unbroken(&session, &ticket).await == Ok(true) }
    }

    /// Unlike a drop, this tells the cache.
    pub(super) fn release(self) {
        self.ticket.end();
    }

    /// Makes one attempt to confirm the hold.
    pub fn confirm(
        &self,
        priority: Priority,
    ) -> impl Future<Output = Result<(), BackendError>> + Send + use<> {
        let (session, ticket) = (self.session.clone(), self.ticket.clone());
        async move { confirm(&session, &ticket, priority).await }
    }

    /// Renews the hold until it is known to be either valid or invalid.
    pub fn revalidate(&self, priority: Priority) -> BoxFuture<'static, Result<(), LockError>> {
        let (session, ticket) = (self.session.clone(), self.ticket.clone());
        Box::pin(async move {
            while ticket.validity() == Validity::Unconfirmed {
                let lock = &*ticket.request.lock;
                tracing::trace!(lock, "a cached value is revalidated after a disconnect");
                let attempt = || confirm(&session, &ticket, priority);
                session.with_retry_in_window(&ticket.request.lock, attempt).await?;
            }
            Ok(())
        })
    }
}

/// Asks the backend whether a hold has lasted since its grant. If the caller has had another read lock
/// since before this call, nothing has been written under the name since that grant.
pub fn is_unbroken<'a>(
    session: &'a Arc<Session>,
    ticket: &'a Arc<Ticket>,
) -> BoxFuture<'a, Result<bool, BackendError>> {
    Box::pin(async move {
        let sent_at = ticket.now();
        let (backend, hold) = (session.backend.clone(), ticket.clone());
        let renewal = async move { backend.call(Operation::Renew, &hold.request).await };
        // The caller has waited for the window once, and a writer may be waiting for its new hold.
        let reply = session.in_window(&ticket.request.lock, Priority::Immediate, renewal).await?;
        apply_renewal(&*session.backend, session, ticket, reply, sent_at);
        // A duplicate of the first request can have recreated a revoked hold, with a higher token.
        Ok(matches!(reply, Reply::Granted(grant) if grant.token <= ticket.last_token()))
    })
}

impl Drop for CachedRead {
    fn drop(&mut self) {
        if !self.ticket.is_release_sent() && !self.session.shutdown.is_closed() {
            // The cache has removed the entry, and need not be told.
            self.ticket.end_use();
            defer(&self.session, &self.ticket);
        }
    }
}
