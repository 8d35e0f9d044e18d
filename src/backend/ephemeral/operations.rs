//! The lock operations, expressed as reads, creations and deletions of nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::timeout;

use super::coordinator::{Coordinator, EnqueueError, Session, request_timeout, timed_out};
use super::queue::{Node, Placement, Queue, Status, has_capacity};
use super::registry::{NodeState, Registry};
use super::watcher::Watcher;
use crate::backend::policy::ConnectionPolicy;
use crate::protocol::{
    BackendError, Event, Feature, Grant, MAX_LEASE, Operation, Reply, Request, Result, Selection,
    TOKENS_PER_GRANT, TicketId,
};

pub struct Operations {
    pub coordinator: Arc<dyn Coordinator>,
    pub registry: Arc<Registry>,
    pub events: UnboundedSender<Event>,
    /// The client's runtime, which may outlive that of a caller.
    pub runtime: Handle,
    pub policy: ConnectionPolicy,
    /// The client's lease. That of a `Keep` request is the duration of the kept hold.
    pub lease: Duration,
}

/// What an acquire does if the lock is not available.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfBusy {
    Wait,
    Fail,
}

impl Operations {
    pub async fn apply(&self, operation: Operation, request: &Request) -> Result<Reply> {
        match operation {
            Operation::Acquire => self.acquire(request, IfBusy::Wait).await,
            Operation::TryAcquire | Operation::Reenter => self.acquire(request, IfBusy::Fail).await,
            Operation::Renew => self.renew(request).await,
            Operation::Assign => Err(self.coordinator.capabilities().unsupported(Feature::Assign)),
            Operation::PrepareDetach | Operation::Detach | Operation::Transfer => {
                Err(self.coordinator.capabilities().unsupported(Feature::Transfer))
            }
            Operation::PrepareResize | Operation::Resize | Operation::ReadSize => {
                Err(self.coordinator.capabilities().unsupported(Feature::Resize))
            }
            Operation::Keep => self.keep(request).await,
            Operation::Release | Operation::Finish => self.release(request).await,
            Operation::Revoke => {
                let path = self.find_node(&request.lock, &[&request.ticket]).await?;
                self.delete(request, path).await
            }
        }
    }

    async fn acquire(&self, request: &Request, if_busy: IfBusy) -> Result<Reply> {
        let session = self.session().await?;
        if if_busy == IfBusy::Wait
            && let Some(position) = self.registry.watched_position(&request.ticket, session)
        {
            return Ok(Reply::Queued { position });
        }
        let request = &limit_lease(request, session);
        let state = self.registry.state(&request.ticket);
        let mut queue = match state {
            Some(state) if state == NodeState::active_in(session) => {
                self.coordinator.read_queue(session, request).await?
            }
            None if if_busy == IfBusy::Fail
                && !self.coordinator.appears_empty(session, request).await? =>
            {
                self.read_after_own_releases(session, request, if_busy).await?
            }
            // A node is created in any case, which also returns the queue.
            _ => Queue::default(),
        };

        let may_enqueue = if_busy == IfBusy::Wait || has_capacity(queue.nodes.iter(), request);
        if may_enqueue && queue.locate(request).is_none() {
            if state.is_some() {
                // An earlier attempt's node may belong to an old session, or still be in flight.
                self.release(request).await?;
            }
            queue = self.enqueue(session, request).await?;
        }
        if if_busy == IfBusy::Wait
            && self.reason_not_to_wait(request, &queue, if_busy).is_some()
            && queue.locate(request).is_some_and(|own| !own.is_holding())
        {
            queue = self.read_after_own_releases(session, request, if_busy).await?;
        }

        let placement = queue.locate(request);
        if !placement.as_ref().is_some_and(Placement::is_holding)
            && let Some(rejection) = self.reason_not_to_wait(request, &queue, if_busy)
        {
            if placement.is_some() {
                self.release(request).await?;
            }
            return rejection;
        }
        self.confirm(request, session, queue)
    }

    async fn enqueue(&self, session: Session, request: &Request) -> Result<Queue> {
        let path = self.coordinator.new_node_path(request);
        let gate = self.registry.register(request, session, path.clone())?;
        let result = gate.run(self.coordinator.enqueue(session, request, &path)).await;
        result.map_err(|error| match error {
            EnqueueError::Rejected(error) => {
                self.registry.forget(&request.ticket, &path);
                error
            }
            EnqueueError::Uncertain(error) => error,
        })
    }

    /// Reads the queue until this client's in-flight releases no longer affect the outcome.
    ///
    /// A read can overtake a deletion. The released node would then cause a spurious `Busy`, limit
    /// mismatch or re-entry error.
    async fn read_after_own_releases(
        &self,
        session: Session,
        request: &Request,
        if_busy: IfBusy,
    ) -> Result<Queue> {
        let client = TicketId::parse(&request.ticket).client;
        let is_released = |Node { data, .. }: &&Node| {
            TicketId::parse(&data.ticket).client == client
                && matches!(
                    self.registry.state(&data.ticket),
                    None | Some(NodeState::Releasing)
                )
        };
        loop {
            let queue = self.coordinator.read_queue(session, request).await?;
            let (released, live): (Vec<_>, Vec<_>) = queue.nodes.iter().partition(is_released);
            let causes_rejection = released.iter().any(|Node { data, .. }| {
                data.owner == request.owner_or_ticket() || data.limit != request.limit
            });
            let causes_busy = if_busy == IfBusy::Fail
                && !has_capacity(queue.nodes.iter(), request)
                && has_capacity(live, request);
            if !causes_rejection && !causes_busy {
                return Ok(queue);
            }
        }
    }

    /// Returns the outcome for a ticket that was not granted the lock and must not stay queued.
    fn reason_not_to_wait(
        &self,
        request: &Request,
        queue: &Queue,
        if_busy: IfBusy,
    ) -> Option<Result<Reply>> {
        let owner = request.owner_or_ticket();
        if queue.holders().iter().any(|node| node.data.owner == owner) {
            // A node cannot bypass the queue, so the owner would wait for itself.
            return Some(Err(BackendError::permanent(format!(
                "the {} backend does not support upgrading lock {:?} or re-entering it \
                 from another client (acquire it only in the outermost caller)",
                self.coordinator.capabilities().name,
                request.lock,
            ))));
        }
        if let Some(limit) = queue.mismatched_limit(request) {
            return Some(Ok(Reply::LimitMismatch(limit)));
        }
        (if_busy == IfBusy::Fail).then_some(Ok(Reply::Busy))
    }

    /// The holder of such a ticket must learn of its loss even if no server is reachable.
    fn is_released(&self, request: &Request) -> bool {
        self.registry.state(&request.ticket) == Some(NodeState::Releasing)
    }

    async fn renew(&self, request: &Request) -> Result<Reply> {
        if self.is_released(request) {
            return Ok(Reply::NotHeld);
        }
        let session = self.session().await?;
        let queue = self.coordinator.read_queue(session, request).await?;
        self.confirm_hold(request, session, queue)
    }

    pub async fn renew_batch(&self, requests: &[Request]) -> Result<Vec<Result<Reply>>> {
        if requests.iter().all(|request| self.is_released(request)) {
            return Ok(vec![Ok(Reply::NotHeld); requests.len()]);
        }
        let session = self.session().await?;
        let queues = self.coordinator.read_queues(session, requests).await?;
        Ok(requests
            .iter()
            .zip(queues)
            .map(|(request, queue)| self.confirm_hold(request, session, queue?))
            .collect())
    }

    fn confirm_hold(&self, request: &Request, session: Session, queue: Queue) -> Result<Reply> {
        if self.registry.state(&request.ticket) != Some(NodeState::active_in(session)) {
            return Ok(Reply::NotHeld);
        }
        match queue.locate(request) {
            Some(placement) if placement.is_holding() => {
                self.confirm(&limit_lease(request, session), session, queue)
            }
            _ => Ok(Reply::NotHeld),
        }
    }

    /// Reports a ticket's status in `queue`, postpones its expiry and keeps it watched.
    fn confirm(&self, request: &Request, session: Session, queue: Queue) -> Result<Reply> {
        let node_lost = || BackendError::transient("the ticket's queue node was deleted");
        let placement = queue.locate(request).ok_or_else(node_lost)?;
        let (reply, lease) = match placement.status {
            Status::Holding { is_contended } => {
                let grant = Grant {
                    token: first_token(queue.revision)?,
                    is_contended,
                    lease: request.lease,
                };
                (Reply::Granted(grant), request.lease)
            }
            Status::Waiting { position } => (Reply::Queued { position }, MAX_LEASE),
        };
        let watcher = Watcher {
            coordinator: self.coordinator.clone(),
            events: self.events.clone(),
            request: request.clone(),
            backoff: self.policy.backoff(),
            target: Arc::new(Some(placement.watch.clone()).into()),
        };
        let is_active = self.registry.extend(session, placement, lease, watcher);
        is_active.then_some(reply).ok_or_else(node_lost)
    }

    async fn keep(&self, request: &Request) -> Result<Reply> {
        let Some(path) = self.registry.begin_detach(&request.ticket, self.lease) else {
            return Ok(Reply::NotHeld);
        };
        let kept = Request {
            ticket: request.kept_ticket(),
            owner: None,
            ..request.clone()
        };
        let existed = self.coordinator.detach(&kept, &path).await?;
        if !self.registry.finish_detach(&request.ticket) || !existed {
            return Ok(Reply::NotHeld);
        }
        // The hold no longer belongs to the caller, so the grant is only an acknowledgement.
        Ok(Reply::Granted(Grant {
            token: 0,
            is_contended: false,
            lease: Duration::ZERO,
        }))
    }

    async fn release(&self, request: &Request) -> Result<Reply> {
        let mut path = self.registry.begin_release(&request.ticket, request.handoff_lease());
        if path.is_none() {
            // A client releases after `Keep` only if it got no reply, so undo that as well.
            let tickets = [&*request.ticket, &request.kept_ticket()];
            path = self.find_node(&request.lock, &tickets).await?;
        }
        self.delete(request, path).await
    }

    /// Returns the path of the first node that belongs to one of `tickets`.
    async fn find_node(&self, lock: &str, tickets: &[&str]) -> Result<Option<String>> {
        let nodes = self.coordinator.find_nodes(&Selection::named(lock)).await?;
        let node = nodes.into_iter().find(|node| tickets.contains(&node.data.ticket.as_str()));
        Ok(node.map(|node| node.path))
    }

    async fn delete(&self, request: &Request, path: Option<String>) -> Result<Reply> {
        let Some(path) = path else {
            return Ok(Reply::NotHeld);
        };
        let existed = self.coordinator.delete(&path).await?;
        self.registry.finish_release(&request.ticket, &path);
        Ok(if existed {
            Reply::Released
        } else {
            Reply::NotHeld
        })
    }

    /// Returns the session. Any I/O for it runs in a task, because it holds a mutex, and a caller
    /// that is never polled again would block all others.
    async fn session(&self) -> Result<Session> {
        let coordinator = self.coordinator.clone();
        let mut session = Box::pin(async move { coordinator.session().await });
        let first_poll = {
            // Timers that this poll creates must not depend on the caller's runtime.
            let _context = self.runtime.enter();
            (&mut session).now_or_never()
        };
        if let Some(result) = first_poll {
            return result;
        }
        let limit = request_timeout(&self.policy);
        let task = self.runtime.spawn(async move { timeout(limit, session).await });
        match task.await {
            Ok(Ok(result)) => result,
            _ => Err(timed_out()),
        }
    }
}

/// A hold cannot be promised for longer than the session that its node is bound to.
fn limit_lease(request: &Request, session: Session) -> Request {
    Request {
        lease: request.lease.min(session.time_to_live),
        ..request.clone()
    }
}

/// Returns the start of a revision's token range. A restore can raise the revision by any amount.
fn first_token(revision: i64) -> Result<i64> {
    revision.checked_mul(TOKENS_PER_GRANT).ok_or_else(|| {
        BackendError::permanent(format!(
            "the server's revision {revision} is too large for a fencing token (it must be below 2^57)"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::first_token;

    #[test]
    fn tokens_do_not_wrap_around() {
        assert_eq!(first_token((1 << 57) - 1).ok(), Some(i64::MAX - 63));
        assert!(first_token(1 << 57).is_err());
    }
}
