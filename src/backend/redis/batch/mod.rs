//! Combines concurrent lock requests into one script call.
//!
//! Most of a request's cost on the server is the script call itself. While a client has at most one
//! request in flight, the caller sends its own. Otherwise the request goes to the `dispatcher`
//! task, which sends whatever has accumulated.
//!
//! * Requests on one lock reach the server in the order of their first polls.
//! * The dispatcher never waits for a caller, so a dropped or stalled future delays no other.
//! * Nothing is sent twice, and each request has its own reply or error.
//! * The number of calls in flight is unlimited, so a slow link stays full.
//! * With two calls in flight, requests accumulate briefly if no reply has arrived for twice the
//!   shortest recent round trip. So does a burst on one lock, because every call scans that lock.
//! * Foreign data, `maxmemory` and missing replicas fail only the affected requests. If an ACL or a
//!   proxy rejects a whole call, its requests are retried and batching pauses.
//! * A batch covers one cluster slot. Revocations and deadlock probes are not batched, nor is a
//!   client's first `finish`. The watchdog forms its own batches of renewals.
//!
//! Start with [`Batcher::submit`]. `executor` makes a call, in the format of `encode`.

mod dispatcher;
mod encode;
mod executor;

use std::sync::Arc;
use std::sync::atomic::{
    AtomicUsize,
    Ordering::{AcqRel, Acquire},
};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use self::dispatcher::{BatchItem, Dispatcher, QueuedRequest};
pub use self::encode::OperationNames;
pub use self::executor::{Executor, LockCommand};
use crate::protocol::{BackendError, CloseSignal, Operation, PendingReply, Reply, Request, Result};
use crate::runtime;

/// How long a caller on another runtime waits for the dispatcher, whose own runtime may be blocked.
const FOREIGN_RUNTIME_TIMEOUT: Duration = Duration::from_secs(4);

pub struct Batcher {
    executor: Arc<Executor>,
    outstanding: Arc<AtomicUsize>,
    /// The outstanding requests that may still be waiting in the dispatcher.
    dispatched: Arc<AtomicUsize>,
    jobs: mpsc::UnboundedSender<BatchItem>,
    runtime: Id,
}

/// Counts a request as outstanding. A queued job owns it, so it outlives a cancelled caller.
struct Outstanding {
    count: Arc<AtomicUsize>,
    /// How many other requests were outstanding when this one was made.
    ahead: usize,
}

impl Outstanding {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        Self {
            ahead: count.fetch_add(1, AcqRel),
            count: count.clone(),
        }
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        self.count.fetch_sub(1, AcqRel);
    }
}

impl Batcher {
    pub fn start(executor: Executor, close_signal: &CloseSignal) -> Self {
        let executor = Arc::new(executor);
        let (jobs, receiver) = mpsc::unbounded_channel();
        let dispatcher = Dispatcher::new(executor.clone());
        runtime::spawn(close_signal.until_closed(dispatcher.run(receiver)));
        Self {
            executor,
            outstanding: Arc::default(),
            dispatched: Arc::default(),
            jobs,
            runtime: Handle::current().id(),
        }
    }

    /// Sends a request, in one script call with any concurrent ones.
    pub fn submit(&self, operation: Operation, request: &Request) -> PendingReply {
        self.executor.names.record(operation, request);
        let outstanding = Outstanding::new(&self.outstanding);
        let request = request.clone();
        // With a single other request in flight and none in the dispatcher, this request would form
        // a batch of its own. That detour only adds latency, to every handoff of a fair lock.
        let is_second = outstanding.ahead == 1 && self.dispatched.load(Acquire) == 0;
        if is_second || self.sends_directly(&outstanding, &request) {
            let executor = self.executor.clone();
            return PendingReply::start(async move {
                let _outstanding = outstanding;
                let requests = [(LockCommand::Apply(operation), &request)];
                executor.run(&requests).await?.remove(0)
            });
        }
        let (reply_to, reply) = oneshot::channel();
        // A failure drops the job, which closes `reply`.
        let _ = self.jobs.send(BatchItem::Request(QueuedRequest {
            operation,
            request,
            reply_to,
            outstanding,
            dispatched: Outstanding::new(&self.dispatched),
        }));
        if self.is_on_foreign_runtime() {
            PendingReply::start(receive(reply, FOREIGN_RUNTIME_TIMEOUT))
        } else {
            PendingReply::Channel(reply)
        }
    }

    /// Executes a command on several locks in a script call of its own, after all earlier requests.
    pub async fn call_separately(
        &self,
        command: LockCommand,
        requests: &[Request],
    ) -> Result<Vec<Result<Reply>>> {
        let Some(first) = requests.first() else {
            return Ok(Vec::new());
        };
        let outstanding = Outstanding::new(&self.outstanding);
        let is_direct = self.sends_directly(&outstanding, first);
        let (executor, requests) = (self.executor.clone(), requests.to_vec());
        let dispatched = Outstanding::new(&self.dispatched);
        let call = async move {
            let _outstanding = outstanding;
            let _dispatched = dispatched;
            // In the dispatcher, this call outlives a cancelled caller. If it waited for a reconnect,
            // it could reach the server after the releases that the cancellation has sent.
            if !is_direct && !executor.is_connected(&requests[0].lock) {
                return Err(super::connection::not_connected());
            }
            let requests: Vec<_> = requests.iter().map(|request| (command, request)).collect();
            Ok(executor.run(&requests).await?.into_vec())
        };
        if is_direct {
            call.await
        } else {
            self.run_in_order(call).await
        }
    }

    /// Waits until all earlier requests have been sent, so that a read observes their effects.
    pub async fn flush(&self) -> Result<()> {
        if Outstanding::new(&self.outstanding).ahead == 0 {
            return Ok(());
        }
        self.run_in_order(async { Ok(()) }).await
    }

    /// During an outage each caller waits for the connection itself. A cancelled acquire is then
    /// never sent, and cannot arrive after its own release.
    fn sends_directly(&self, outstanding: &Outstanding, request: &Request) -> bool {
        outstanding.ahead == 0 || !self.executor.is_connected(&request.lock)
    }

    async fn run_in_order<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (reply_to, reply) = oneshot::channel();
        let job = BatchItem::Separate(Box::pin(async move {
            let _ = reply_to.send(call.await);
        }));
        let _ = self.jobs.send(job);
        let limit = if self.is_on_foreign_runtime() {
            FOREIGN_RUNTIME_TIMEOUT
        } else {
            Duration::MAX
        };
        receive(reply, limit).await
    }

    fn is_on_foreign_runtime(&self) -> bool {
        Handle::try_current().is_ok_and(|current| current.id() != self.runtime)
    }
}

async fn receive<T>(reply: oneshot::Receiver<Result<T>>, limit: Duration) -> Result<T> {
    timeout(limit, reply)
        .await
        .map_err(|_| BackendError::transient("request timed out"))?
        .map_err(|_| BackendError::transient("the runtime has shut down"))?
}
