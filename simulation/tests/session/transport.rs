//! A [`Backend`] that reaches a [`Node`] over a network that delays, drops and duplicates calls.
//! Apart from those faults, calls arrive in order, and so do events. Requests that are in flight
//! together may arrive as one batch, which then shares each fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use simulation::server::OutOfMemory;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::clock::Clock;
use crate::encode::{self, OperationNames};
use crate::node::{Connection, EventInFlight, Node};
use crate::protocol::{
    Backend, BackendError, BackendHandle, Capabilities, FencedWrite, LockInfo, Operation, Reply,
    Request, Result, codec,
};
use crate::scripts::ScriptCall;
use crate::{SECOND, one_in, up_to};

struct SimulatedBackend {
    node: Arc<Node>,
    connection: Arc<Connection>,
    calls: UnboundedSender<CallInFlight>,
    client_id: String,
    names: OperationNames,
    fenced_writes: AtomicU64,
    tasks: [AbortHandle; 2],
}

struct CallInFlight {
    sent_at: Instant,
    arrives_at: Instant,
    /// `None` for an atomic acquire of all the requests, which is never batched.
    operation: Option<Operation>,
    name: &'static str,
    requests: Vec<Request>,
    reply_to: oneshot::Sender<Result<String>>,
}

fn encode_batch(batch: &[CallInFlight]) -> ScriptCall {
    let requests = batch.iter().flat_map(|call| call.requests.iter().map(|it| (call.name, it)));
    ScriptCall::lock(requests)
}

pub fn open(node: &Arc<Node>, client_id: &str) -> BackendHandle {
    let (published, mut events_in_flight) = unbounded_channel();
    let (delivered, events) = unbounded_channel();
    let connection = node.accept(client_id, published);
    let event_delivery = tokio::spawn(async move {
        while let Some(EventInFlight { arrives_at, event }) = events_in_flight.recv().await {
            sleep_until(arrives_at).await;
            let _ = delivered.send(event);
        }
    });

    let (calls, calls_in_flight) = unbounded_channel();
    let call_delivery = tokio::spawn(deliver_calls(
        node.clone(),
        connection.clone(),
        calls_in_flight,
    ));
    let backend = Arc::new(SimulatedBackend {
        node: node.clone(),
        connection,
        calls,
        client_id: client_id.to_owned(),
        names: OperationNames::new(client_id),
        fenced_writes: AtomicU64::new(0),
        tasks: [event_delivery.abort_handle(), call_delivery.abort_handle()],
    });
    BackendHandle { backend, events }
}

async fn deliver_calls(
    node: Arc<Node>,
    connection: Arc<Connection>,
    mut calls: UnboundedReceiver<CallInFlight>,
) {
    let mut next = None;
    loop {
        if next.is_none() {
            next = calls.recv().await;
        }
        let Some(first) = next.take() else { return };
        sleep_until(first.arrives_at).await;
        node.running().await;
        let mut batch = vec![first];
        // The real client repeats the requests of a refused batch one by one.
        if batch[0].operation.is_some() && !node.server().db.is_full {
            next = calls.try_recv().ok();
            // A call that arrived sooner than its distance allows would make the others look slow.
            let distance = *connection.round_trip.lock().unwrap() / 2;
            let may_join = |call: &mut CallInFlight| {
                call.operation.is_some() && call.sent_at.elapsed() >= distance && !one_in(4)
            };
            while let Some(call) = next.take_if(may_join) {
                batch.push(call);
                next = calls.try_recv().ok();
            }
            encode::acquires_first(&mut batch, |call| {
                (call.operation.unwrap(), &call.requests[0])
            });
        }
        let call = encode_batch(&batch);
        if !connection.is_up() {
            // The call is dropped, or it lingers in a buffer and still runs.
            if node.fault_one_in(2) {
                tokio::spawn(execute_late(node.clone(), call));
            }
            continue;
        }
        if node.fault_one_in(50) {
            tokio::spawn(execute_late(node.clone(), call.clone()));
        }
        let replies = match node.execute(&call) {
            Ok(replies) => replies.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(refusal(error)); batch.len()],
        };
        assert_eq!(replies.len(), batch.len());
        let latency = node.latency(&connection);
        let is_dropped = node.fault_one_in(100) || connection.loses_reply.swap(false, Relaxed);
        tokio::spawn(async move {
            sleep(latency).await;
            if !is_dropped {
                for (in_flight, reply) in batch.into_iter().zip(replies) {
                    let _ = in_flight.reply_to.send(reply);
                }
            }
        });
    }
}

async fn execute_late(node: Arc<Node>, call: ScriptCall) {
    sleep(up_to(4 * SECOND)).await;
    let _ = node.execute(&call);
}

fn refusal(_: OutOfMemory) -> BackendError {
    BackendError::permanent("the server is out of memory")
}

impl SimulatedBackend {
    async fn send(&self, operation: Option<Operation>, requests: &[Request]) -> Result<Reply> {
        let name = operation.map_or("all", |operation| {
            self.names.record(operation, &requests[0]);
            self.names.name(operation, &requests[0])
        });
        self.connection.requests.fetch_add(1, Relaxed);
        let (reply_to, reply) = oneshot::channel();
        let _ = self.calls.send(CallInFlight {
            sent_at: Instant::now(),
            arrives_at: Instant::now() + self.node.latency(&self.connection),
            operation,
            name,
            requests: requests.to_vec(),
            reply_to,
        });
        match timeout(SECOND, reply).await {
            Ok(Ok(reply)) => {
                reply.map(|it| codec::decode_reply(&it, requests[0].lease).expect(&it))
            }
            _ => Err(BackendError::transient("request timed out")),
        }
    }

    /// Runs a call that is not part of the lock script.
    async fn round_trip<T>(&self, call: impl FnOnce() -> T) -> Result<T> {
        sleep(self.node.latency(&self.connection)).await;
        self.node.running().await;
        let reply = self.connection.is_up().then(call);
        sleep(self.node.latency(&self.connection)).await;
        let reply = reply.filter(|_| self.connection.is_up());
        reply.ok_or(BackendError::transient("disconnected"))
    }

    async fn run_fenced(&self, name: &str, argv: &[&str]) -> Result<Vec<String>> {
        let call = || self.node.execute_fenced(name, argv);
        self.round_trip(call).await?.map_err(refusal)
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
        let argv = [operation, &token.to_string(), value, &write_id];
        Ok(match &*self.run_fenced(name, &argv).await?[0] {
            "written" => FencedWrite::Written,
            _ => FencedWrite::Stale,
        })
    }
}

#[async_trait]
impl Backend for SimulatedBackend {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            // This network forms its own batches, of any requests that are in flight together.
            renewal_batch_size: 1,
            backoff_threshold: Some(*self.node.backoff_threshold.lock().unwrap()),
            ..self.node.capabilities
        }
    }

    fn clock(&self) -> Clock {
        Instant::now
    }

    fn accepts_requests(&self) -> bool {
        self.connection.is_up()
    }

    async fn queue_idle_time(&self, name: &str) -> Result<Option<Duration>> {
        self.round_trip(|| self.node.queue_idle_time(name)).await
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.send(Some(operation), std::slice::from_ref(request)).await
    }

    async fn try_acquire_all(&self, requests: &[Request]) -> Result<Reply> {
        self.send(None, requests).await
    }

    async fn has_receipt(&self, request: &Request) -> Result<bool> {
        self.round_trip(|| self.node.has_receipt(request)).await
    }

    async fn inspect(&self, name: &str) -> Result<Vec<LockInfo>> {
        assert!(!name.contains('*'), "patterns are not simulated");
        let lock = self.round_trip(|| self.node.inspect(name)).await?;
        Ok(Vec::from_iter(lock))
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        let mut locks = self.inspect(name).await?;
        locks.iter_mut().for_each(|lock| lock.waiters.clear());
        locks.retain(|lock| !lock.holders.is_empty());
        Ok(locks)
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.update_fenced("write", name, token, value).await
    }

    async fn write_record(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.update_fenced("record", name, token, value).await
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        Ok(self.run_fenced(name, &["read"]).await?.into_iter().nth(1))
    }

    fn close(&self) {
        self.node.close(&self.connection);
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}
