//! The queue of requests that wait for the connection.

use std::collections::VecDeque;

use mysql_async::Row;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;

use crate::protocol::{BackendError, LockInfo, Operation, Reply, Request, Result};

pub type Responder<T> = oneshot::Sender<Result<T>>;

pub enum Job {
    Call(Call),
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
    pub pattern: String,
    pub reply: Responder<Vec<LockInfo>>,
}

impl Job {
    pub fn fail(self, error: BackendError) {
        match self {
            Self::Call(Call { reply, .. }) | Self::AcquireAll { reply, .. } => {
                drop(reply.send(Err(error)))
            }
            Self::Inspect(Inspection { reply, .. }) => drop(reply.send(Err(error))),
            Self::Query { reply, .. } => drop(reply.send(Err(error))),
        }
    }
}

/// FIFO, except that renewals go first: a burst of acquires must not cost the client its leases.
pub struct JobQueue {
    incoming: UnboundedReceiver<Job>,
    renewals: VecDeque<Job>,
    others: VecDeque<Job>,
}

impl JobQueue {
    pub fn new(incoming: UnboundedReceiver<Job>) -> Self {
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
                // The backend was dropped, which also aborts this task.
                None => std::future::pending().await,
            }
        }
    }

    pub fn pop(&mut self) -> Option<Job> {
        while let Ok(job) = self.incoming.try_recv() {
            self.queue_for(&job).push_back(job);
        }
        self.renewals
            .pop_front()
            .or_else(|| self.others.pop_front())
    }

    pub fn fail_all(&mut self, error: &BackendError) {
        while let Some(job) = self.pop() {
            job.fail(error.clone());
        }
    }

    fn queue_for(&mut self, job: &Job) -> &mut VecDeque<Job> {
        match job {
            Job::Call(call) if call.operation == Operation::Renew => &mut self.renewals,
            _ => &mut self.others,
        }
    }
}
