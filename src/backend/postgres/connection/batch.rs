//! Combines consecutive lock operations into one statement, and therefore one commit.

use tokio::sync::oneshot;

use crate::backend::postgres::executor::Executor;
use crate::backend::postgres::precondition;
use crate::backend::postgres::routing::on_primary;
use crate::backend::postgres::schema::LOCK_BATCH_V2;
use crate::protocol::{BackendError, HANDOFF_LEASE, Operation, Request, Result};

/// Each operation takes an advisory lock, and `max_locks_per_transaction` defaults to 64.
pub const MAX_BATCH_SIZE: usize = 48;

/// Positions in the arguments of `lockwright.lock_v2`.
const TICKET: usize = 2;
const OWNER: usize = 6;

pub enum Command {
    Lock(LockCall),
    Query {
        kind: QueryKind,
        sql: &'static str,
        params: Vec<String>,
    },
}

#[derive(Clone, Copy, PartialEq)]
pub enum QueryKind {
    Write,
    Read,
    /// A read of holders and waiters.
    Listing,
}

pub struct LockCall {
    operation: Operation,
    /// The arguments of `lockwright.lock_v2`.
    params: Vec<String>,
    /// Replaces that function, for a rule that it lacks.
    statements: Option<String>,
}

impl LockCall {
    pub fn new(operation: Operation, key: String, request: &Request) -> Self {
        let statements = precondition::statements(operation, &key, request);
        let params = vec![
            operation.wire_name().to_owned(),
            key,
            request.ticket.to_string(),
            request.permits.to_string(),
            request.limit.to_string(),
            request.lease.as_millis().to_string(),
            request.owner_or_ticket().to_owned(),
            HANDOFF_LEASE.as_millis().to_string(),
        ];
        Self {
            operation,
            params,
            statements,
        }
    }

    /// Repeats an acquisition with the rule of [`precondition::exclusive_reentry`].
    pub fn exclusive_reentry(operation: Operation, key: String, request: &Request) -> Self {
        Self {
            statements: Some(precondition::exclusive_reentry(operation, &key, request)),
            ..Self::new(operation, key, request)
        }
    }
}

pub struct QueuedCall {
    command: Command,
    reply: oneshot::Sender<Result<Vec<String>>>,
    /// Its batch was rolled back, so it is repeated on its own.
    is_repeated: bool,
}

impl QueuedCall {
    pub fn new(command: Command, reply: oneshot::Sender<Result<Vec<String>>>) -> Self {
        Self {
            command,
            reply,
            is_repeated: false,
        }
    }

    /// A transfer fails while a fenced transaction is open, and would abort the others each time.
    pub fn is_batchable(&self) -> bool {
        matches!(&self.command, Command::Lock(call)
            if call.operation != Operation::Transfer && call.statements.is_none())
            && !self.is_repeated
    }

    /// Returns whether this is a renewal that can join a batch.
    pub fn is_renewal(&self) -> bool {
        matches!(&self.command, Command::Lock(call) if call.operation == Operation::Renew)
            && self.is_batchable()
    }

    pub fn is_listing(&self) -> bool {
        matches!(&self.command, Command::Query { kind, .. } if *kind == QueryKind::Listing)
    }

    /// A cancelled request is not repeated, because it could arrive after its own release.
    /// A cancelled listing is not sent at all.
    pub fn is_obsolete(&self) -> bool {
        (self.is_repeated || self.is_listing()) && self.reply.is_closed()
    }

    /// Returns the tickets that the request names. A transfer has its source in place of an owner.
    pub fn tickets(&self) -> impl Iterator<Item = &str> {
        let positions: &[usize] = match &self.command {
            Command::Lock(call) if call.operation == Operation::Transfer => &[TICKET, OWNER],
            Command::Lock(_) => &[TICKET],
            Command::Query { .. } => &[],
        };
        positions.iter().filter_map(|&position| self.params().nth(position))
    }

    pub fn params(&self) -> impl Iterator<Item = &str> {
        let (Command::Lock(LockCall { params, .. }) | Command::Query { params, .. }) =
            &self.command;
        params.iter().map(String::as_str)
    }

    async fn execute(self, executor: &Executor) {
        let result = match &self.command {
            Command::Query { kind, sql, params } => match kind {
                QueryKind::Write => executor.query(sql, params).await,
                QueryKind::Read | QueryKind::Listing => {
                    executor.query(&on_primary(sql), params).await
                }
            },
            Command::Lock(call) => match &call.statements {
                Some(sql) => executor.transaction(sql).await,
                None => executor.query_array(LOCK_BATCH_V2, self.params().collect()).await,
            },
        };
        let _ = self.reply.send(result);
    }
}

/// The jobs of one statement. It is never empty.
pub struct Batch(Vec<QueuedCall>);

impl Batch {
    /// If there are several jobs, all must be batchable.
    pub fn new(jobs: Vec<QueuedCall>) -> Option<Self> {
        (!jobs.is_empty()).then_some(Self(jobs))
    }

    #[cfg(test)]
    pub fn jobs(&self) -> &[QueuedCall] {
        &self.0
    }

    /// Sends the statement when first polled, and replies to each job. Returns the jobs that have
    /// to be repeated instead.
    pub async fn execute(self, executor: &Executor) -> Vec<QueuedCall> {
        let Self(mut jobs) = self;
        if jobs.len() == 1 {
            jobs.remove(0).execute(executor).await;
            return Vec::new();
        }
        let params = jobs.iter().flat_map(QueuedCall::params).collect();
        match executor.query_array(LOCK_BATCH_V2, params).await {
            Ok(replies) => {
                for (job, reply) in jobs.into_iter().zip(replies) {
                    let _ = job.reply.send(Ok(vec![reply]));
                }
            }
            // The transaction was rolled back, perhaps because of one request, such as a name that
            // the database's encoding cannot store.
            Err(BackendError::Permanent(_)) => {
                for job in &mut jobs {
                    job.is_repeated = true;
                }
                return jobs;
            }
            Err(error) => {
                for job in jobs {
                    let _ = job.reply.send(Err(error.clone()));
                }
            }
        }
        Vec::new()
    }
}
