//! A [`Backend`] that batches as the one for Redis does: requests that are ready together share a
//! script call, and renewals, revocations, probes and listings have calls of their own.

use std::iter::from_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use simulation::LOCK_SCRIPT;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::connection::Connection;
use super::listings::ListingGate;
use super::server::Command;
use crate::clock::Clock;
use crate::encode::{self, OperationNames};
use crate::node::SENTINEL;
use crate::protocol::signal::is_probe_lock;
use crate::protocol::{
    Backend, BackendError, Capabilities, FencedWrite, LockInfo, Operation, Reply, Request, Result,
    codec,
};
use crate::scripts::{FENCED_SCRIPT, INSPECT_SCRIPT, QUEUE_PTTL_SCRIPT, ScriptCall};

const HAS_RECEIPT_SCRIPT: &str =
    "return redis.call('HMGET', KEYS[1], 'number')[1] == ARGV[1]:match(':(%d*)') and 1 or 0";

const MAX_BATCH: usize = 64;

pub struct BatchingBackend {
    connection: Arc<Connection>,
    jobs: UnboundedSender<Job>,
    client_id: String,
    names: OperationNames,
    fenced_writes: AtomicU64,
    listings: ListingGate,
}

enum Job {
    Batched(QueuedRequest),
    Separate {
        command: Command,
        reply_to: ReplyTo<Vec<String>>,
    },
}

struct QueuedRequest {
    operation: Operation,
    name: &'static str,
    request: Request,
    reply_to: ReplyTo<Reply>,
}

type ReplyTo<T> = oneshot::Sender<Result<T>>;

impl BatchingBackend {
    pub fn start(
        connection: &Arc<Connection>,
        client_id: &str,
        listings: ListingGate,
    ) -> Arc<Self> {
        let (jobs, receiver) = unbounded_channel();
        tokio::spawn(dispatch(connection.clone(), receiver));
        Arc::new(Self {
            connection: connection.clone(),
            jobs,
            client_id: client_id.to_owned(),
            names: OperationNames::new(client_id),
            fenced_writes: AtomicU64::new(0),
            listings,
        })
    }

    async fn run<T>(&self, job: impl FnOnce(ReplyTo<T>) -> Job) -> Result<T> {
        self.connection.wait_until_connected().await?;
        let (reply_to, reply) = oneshot::channel();
        let _ = self.jobs.send(job(reply_to));
        reply.await.map_err(|_| BackendError::transient("the runtime has shut down"))?
    }

    async fn eval(&self, script: &'static str, call: ScriptCall) -> Result<Vec<String>> {
        let command = Command::Eval { script, call };
        self.run(|reply_to| Job::Separate { command, reply_to }).await
    }

    async fn update_fenced(
        &self,
        operation: &str,
        name: &str,
        token: i64,
        value: &str,
    ) -> Result<FencedWrite> {
        let number = self.fenced_writes.fetch_add(1, Relaxed);
        let write_id = format!("{}:{number}", self.client_id);
        let call = ScriptCall::fenced(name, &[operation, &token.to_string(), value, &write_id]);
        Ok(match &*self.eval(FENCED_SCRIPT, call).await?[0] {
            "written" => FencedWrite::Written,
            _ => FencedWrite::Stale,
        })
    }
}

async fn dispatch(connection: Arc<Connection>, mut jobs: UnboundedReceiver<Job>) {
    let mut batch = Vec::new();
    while let Some(first) = jobs.recv().await {
        yield_now().await;
        for job in [first].into_iter().chain(from_fn(|| jobs.try_recv().ok())) {
            match job {
                Job::Batched(request) => batch.push(request),
                Job::Separate { command, reply_to } => {
                    flush(&connection, &mut batch);
                    let reply = connection.call(command);
                    tokio::spawn(async move { reply_to.send(reply.await) });
                }
            }
        }
        flush(&connection, &mut batch);
    }
}

fn flush(connection: &Arc<Connection>, requests: &mut Vec<QueuedRequest>) {
    while !requests.is_empty() {
        let mut batch: Vec<_> = requests.drain(..requests.len().min(MAX_BATCH)).collect();
        encode::acquires_first(&mut batch, |it| (it.operation, &it.request));
        let lines = connection.call(Command::Eval {
            script: LOCK_SCRIPT,
            call: ScriptCall::lock(batch.iter().map(|it| (it.name, &it.request))),
        });
        tokio::spawn(async move {
            let lines = lines.await;
            for (index, queued) in batch.into_iter().enumerate() {
                let _ = queued.reply_to.send(decode(&lines, index, &queued.request));
            }
        });
    }
}

fn decode(lines: &Result<Vec<String>>, index: usize, request: &Request) -> Result<Reply> {
    let line = &lines.as_ref().map_err(Clone::clone)?[index];
    Ok(codec::decode_reply(line, request.lease).expect(line))
}

#[async_trait]
impl Backend for BatchingBackend {
    fn capabilities(&self) -> Capabilities {
        SENTINEL.capabilities()
    }

    fn clock(&self) -> Clock {
        Instant::now
    }

    fn accepts_requests(&self) -> bool {
        self.connection.is_connected()
    }

    async fn queue_idle_time(&self, name: &str) -> Result<Option<Duration>> {
        let lines = self.eval(QUEUE_PTTL_SCRIPT, ScriptCall::inspect(name)).await?;
        Ok(codec::decode_queue_idle_time(&lines.concat()))
    }

    fn check_health(&self) {
        self.connection.check_health();
    }

    fn close(&self) {
        self.connection.cut();
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.names.record(operation, request);
        let name = self.names.name(operation, request);
        if operation == Operation::Revoke || is_probe_lock(&request.lock) {
            let call = ScriptCall::lock([(name, request)]);
            return decode(&self.eval(LOCK_SCRIPT, call).await, 0, request);
        }
        let request = request.clone();
        self.run(|reply_to| {
            Job::Batched(QueuedRequest {
                operation,
                name,
                request,
                reply_to,
            })
        })
        .await
    }

    async fn renew_batch(&self, requests: &[Request]) -> Vec<Result<Reply>> {
        if requests.is_empty() {
            return Vec::new();
        }
        let call =
            ScriptCall::lock(requests.iter().map(|it| (self.names.name(Operation::Renew, it), it)));
        let lines = self.eval(LOCK_SCRIPT, call).await;
        requests
            .iter()
            .enumerate()
            .map(|(index, it)| decode(&lines, index, it))
            .collect()
    }

    async fn try_acquire_all(&self, requests: &[Request]) -> Result<Reply> {
        let call = ScriptCall::lock(requests.iter().map(|it| ("all", it)));
        decode(&self.eval(LOCK_SCRIPT, call).await, 0, &requests[0])
    }

    async fn has_receipt(&self, request: &Request) -> Result<bool> {
        let mut call = ScriptCall::receipt(request);
        // The server has its own numbers for tickets, so it has to compare them.
        call.argv.push(request.ticket.to_string());
        Ok(self.eval(HAS_RECEIPT_SCRIPT, call).await? == ["1"])
    }

    async fn inspect(&self, name: &str) -> Result<Vec<LockInfo>> {
        assert!(!name.contains('*'), "patterns are not simulated");
        self.listings.pass().await;
        let lines = self.eval(INSPECT_SCRIPT, ScriptCall::inspect(name)).await?;
        Ok(codec::decode_locks(&lines, |_| Some(name.to_owned())).collect())
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.listings.pass().await;
        let lines = self.eval(INSPECT_SCRIPT, ScriptCall::inspect_holders(name)).await?;
        Ok(codec::decode_locks(&lines, |_| Some(name.to_owned())).collect())
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.update_fenced("write", name, token, value).await
    }

    async fn write_record(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.update_fenced("record", name, token, value).await
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        let lines = self.eval(FENCED_SCRIPT, ScriptCall::fenced(name, &["read"])).await?;
        Ok(lines.into_iter().nth(1))
    }
}
