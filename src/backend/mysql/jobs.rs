//! The queue of requests that wait for the connection.

use std::collections::VecDeque;

use mysql_async::Row;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;

use super::batch;
use crate::protocol::{BackendError, LockInfo, Operation, Reply, Request, Result, Selection};

/// Renewals have priority for this many requests of a batch, and other jobs for the rest.
const RENEWAL_SHARE: usize = batch::MAX_REQUESTS * 3 / 4;

pub type Responder<T> = oneshot::Sender<Result<T>>;

pub enum WorkItem {
    Call(Call),
    /// A `Reenter` with the rule of [`super::precondition::exclusive_reentry`].
    ExclusiveReentry(Call),
    AcquireAll {
        requests: Vec<Request>,
        reply: Responder<Reply>,
    },
    Inspect(Inspection),
    Query {
        sql: String,
        reply: Responder<Vec<Row>>,
    },
}

pub struct Call {
    pub operation: Operation,
    pub request: Request,
    pub reply: Responder<Reply>,
}

pub struct Inspection {
    pub selection: Selection,
    pub listed: Listed,
    pub reply: Responder<Vec<LockInfo>>,
}

/// The tickets that an inspection needs.
#[derive(Clone, Copy, PartialEq)]
pub enum Listed {
    Holders,
    All,
}

impl WorkItem {
    /// Lock operations run even without a caller, because they update the session's tickets.
    fn is_abandoned(&self) -> bool {
        match self {
            Self::Inspect(Inspection { reply, .. }) => reply.is_closed(),
            Self::Query { reply, .. } => reply.is_closed(),
            Self::Call(_) | Self::ExclusiveReentry(_) | Self::AcquireAll { .. } => false,
        }
    }

    pub fn fail(self, error: BackendError) {
        match self {
            Self::Call(Call { reply, .. })
            | Self::ExclusiveReentry(Call { reply, .. })
            | Self::AcquireAll { reply, .. } => drop(reply.send(Err(error))),
            Self::Inspect(Inspection { reply, .. }) => drop(reply.send(Err(error))),
            Self::Query { reply, .. } => drop(reply.send(Err(error))),
        }
    }
}

/// Two FIFO queues that share each batch. A burst of acquires must not cost the client its leases,
/// and a backlog of renewals must not block the releases that would end it.
pub struct JobQueue {
    incoming: UnboundedReceiver<WorkItem>,
    renewals: VecDeque<WorkItem>,
    others: VecDeque<WorkItem>,
}

impl JobQueue {
    pub fn new(incoming: UnboundedReceiver<WorkItem>) -> Self {
        Self {
            incoming,
            renewals: VecDeque::new(),
            others: VecDeque::new(),
        }
    }

    /// Waits until a job is queued. Cancel safe.
    pub async fn ready(&mut self) {
        if self.renewals.is_empty() && self.others.is_empty() {
            match self.incoming.recv().await {
                Some(job) => self.queue_for(&job).push_back(job),
                // The backend was dropped, which also ends this task.
                None => std::future::pending().await,
            }
        }
    }

    /// Returns the next job for a batch that has `batch_len` requests so far.
    pub fn pop(&mut self, batch_len: usize) -> Option<WorkItem> {
        self.receive();
        while self.others.front().is_some_and(WorkItem::is_abandoned) {
            self.others.pop_front();
        }
        if self.others.is_empty() || (batch_len < RENEWAL_SHARE && !self.renewals.is_empty()) {
            self.renewals.pop_front()
        } else {
            self.others.pop_front()
        }
    }

    pub fn has_renewals(&mut self) -> bool {
        self.receive();
        !self.renewals.is_empty()
    }

    fn receive(&mut self) {
        while let Ok(job) = self.incoming.try_recv() {
            self.queue_for(&job).push_back(job);
        }
    }

    pub fn fail_all(&mut self, error: &BackendError) {
        while let Some(job) = self.pop(0) {
            job.fail(error.clone());
        }
    }

    /// Keeps the renewals, so that they precede a retry of the request that ended the session.
    pub fn fail_all_but_renewals(&mut self, error: &BackendError) {
        self.receive();
        for job in self.others.drain(..) {
            job.fail(error.clone());
        }
    }

    fn queue_for(&mut self, job: &WorkItem) -> &mut VecDeque<WorkItem> {
        match job {
            WorkItem::Call(call) if call.operation == Operation::Renew => &mut self.renewals,
            _ => &mut self.others,
        }
    }
}
