//! Sends a session's requests, and notices when the server stops replying.
//!
//! A lone request is sent at once. Requests that arrive while the pipeline is full are batched.
//!
//! Behind a transaction pooler, only one statement is in flight, unless the URL sets `pipeline`. A
//! pooler can take the end of one statement for the end of the client's turn, and pass the session
//! on with half of the next one in it. PgBouncer 1.18 then blocks that session for every application.
//!
//! A statement belongs to the dispatcher and not to its callers, so cancelling a request does not
//! make room for another. A timeout ends the connection.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::{Instant, sleep_until};

use super::backlog::Backlog;
use super::batch::{Batch, QueuedCall};
use super::recovery::Recovery;
use super::session::SessionInfo;
use crate::backend::policy::ConnectionPolicy;
use crate::backend::postgres::events::EventSink;
use crate::backend::postgres::executor::Executor;
use crate::backend::postgres::routing::on_primary;
use crate::protocol::{BackendError, Event};

/// With pipelining, the whole backlog is sent whenever fewer statements than this are in flight.
const PIPELINE_DEPTH: usize = 3;

/// How long a reply may take before cached values stop being served. The connection stays open.
const SUSPECT_AFTER: Duration = Duration::from_millis(1500);

/// How callers reach the dispatcher of the current session.
pub struct SessionHandle {
    pub info: SessionInfo,
    pub jobs: UnboundedSender<QueuedCall>,
    pub health_check_requested: Notify,
}

pub struct Dispatcher<'a> {
    executor: &'a Executor,
    recovery: &'a Recovery,
    session: &'a SessionHandle,
    backlog: Backlog,
    events: &'a EventSink,
    in_flight: FuturesUnordered<BoxFuture<'a, Sent>>,
    /// The time of the last reply, or of the request that ended an idle period.
    waiting_since: Instant,
    /// Stays set until a request gets a prompt reply. If every slow reply were reported, a cached
    /// value could never be revalidated on a slow server.
    is_suspect: bool,
}

struct Sent {
    at: Instant,
    statement: Statement,
    to_repeat: Vec<QueuedCall>,
}

#[derive(PartialEq)]
enum Statement {
    Requests,
    /// It commits nothing, so it is prompt even while the disk is slow.
    HealthCheck,
}

impl<'a> Dispatcher<'a> {
    pub fn new(
        executor: &'a Executor,
        recovery: &'a Recovery,
        session: &'a SessionHandle,
        queue: UnboundedReceiver<QueuedCall>,
        events: &'a EventSink,
    ) -> Self {
        Self {
            executor,
            recovery,
            session,
            backlog: Backlog::new(queue),
            events,
            in_flight: FuturesUnordered::new(),
            waiting_since: Instant::now(),
            is_suspect: false,
        }
    }

    /// Runs until requests have been pending for the response timeout without any reply, or the
    /// server stops accepting writes.
    pub async fn run(&mut self, policy: &ConnectionPolicy) -> BackendError {
        let executor = self.executor;
        let depth = if self.session.info.is_pipelined {
            PIPELINE_DEPTH
        } else {
            1
        };
        loop {
            let pending = self.in_flight.len();
            let response_timeout = policy.response_timeout();
            let limit = if self.is_suspect {
                response_timeout
            } else {
                response_timeout.min(SUSPECT_AFTER)
            };
            tokio::select! {
                biased;
                Some(Sent { at, statement, to_repeat }) = self.in_flight.next() => {
                    self.backlog.put_back(to_repeat);
                    policy.observe_round_trip(at.elapsed());
                    self.is_suspect &= statement == Statement::HealthCheck || at.elapsed() >= SUSPECT_AFTER;
                    self.waiting_since = Instant::now();
                }
                () = executor.became_read_only.notified() => {
                    return BackendError::transient("the server has become read-only");
                }
                () = self.backlog.fill(), if pending < depth => self.send_backlog(),
                () = self.session.health_check_requested.notified(), if pending == 0 => self.send_health_check(),
                () = sleep_until(self.waiting_since + limit), if pending > 0 => {
                    if limit == response_timeout {
                        return BackendError::transient("request timed out");
                    }
                    self.is_suspect = true;
                    self.events.send(Event::Disconnected);
                }
            }
        }
    }

    fn send_backlog(&mut self) {
        if self.session.info.is_pipelined {
            while let Some(batch) = self.backlog.next_in_order() {
                self.send_batch(batch);
            }
        } else if let Some(batch) = self.backlog.next_alternating() {
            self.send_batch(batch);
        }
    }

    fn send_batch(&mut self, batch: Batch) {
        let reply = batch.execute(self.executor);
        self.send(Statement::Requests, reply);
    }

    fn send_health_check(&mut self) {
        let executor = self.executor;
        self.send(Statement::HealthCheck, async move {
            // Even an error shows that the server responds.
            let _ = executor.script(&on_primary("SELECT 1")).await;
            Vec::new()
        });
    }

    fn send(
        &mut self,
        statement: Statement,
        reply: impl Future<Output = Vec<QueuedCall>> + Send + 'a,
    ) {
        let (at, recovery) = (Instant::now(), self.recovery);
        let mut reply = Box::pin(async move {
            let to_repeat = reply.await;
            recovery.finished().await;
            Sent {
                at,
                statement,
                to_repeat,
            }
        });
        if self.in_flight.is_empty() {
            self.waiting_since = at;
        }
        // The first poll sends the statement, and `FuturesUnordered` promises no polling order.
        if (&mut reply).now_or_never().is_none() {
            self.in_flight.push(reply);
        }
    }
}
