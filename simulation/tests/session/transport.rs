//! A [`Backend`] that reaches a [`Node`] over a network that delays, drops and duplicates calls.
//! Apart from those faults, calls arrive in order, and so do events. Requests that are in flight
//! together may arrive as one batch, which then shares each fault.
//!
//! If the node has epochs, each lock request first passes the library's gate.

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
use crate::epochs::{Admission, Gatekeeper, Lookout};
use crate::gate::Access;
use crate::node::{Connection, InFlight, Node};
use crate::protocol::{
    Backend, BackendError, BackendHandle, Capabilities, Claim, FencedWrite, LockInfo, LostWrites,
    Operation, Reply, Request, Result, codec,
};
use crate::scripts::ScriptCall;
use crate::{SECOND, one_in, up_to};

struct SimulatedBackend {
    node: Arc<Node>,
    connection: Arc<Connection>,
    gatekeeper: Option<Arc<Gatekeeper>>,
    calls: UnboundedSender<CallInFlight>,
    client_id: String,
    names: OperationNames,
    fenced_writes: AtomicU64,
    tasks: [AbortHandle; 2],
}

struct CallInFlight {
    sent_at: Instant,
    arrives_at: Instant,
    command: Command,
    admission: Option<Admission>,
    name: &'static str,
    requests: Vec<Request>,
    reply_to: oneshot::Sender<Result<String>>,
}

/// Only operations are batched.
enum Command {
    Apply(Operation),
    AcquireAll,
    Reclaim(Box<Claim>),
}

impl Command {
    fn operation(&self) -> Option<Operation> {
        match self {
            Self::Apply(operation) => Some(*operation),
            Self::AcquireAll | Self::Reclaim(_) => None,
        }
    }

    fn access(&self) -> Access {
        match self {
            Self::Apply(
                Operation::Renew
                | Operation::Assign
                | Operation::Keep
                | Operation::PrepareDetach
                | Operation::Detach,
            )
            | Self::Reclaim(_) => Access::Holder,
            Self::Apply(_) | Self::AcquireAll => Access::Rival,
        }
    }
}

fn encode_batch(batch: &[CallInFlight]) -> ScriptCall {
    let requests = batch.iter().flat_map(|call| call.requests.iter().map(|it| (call.name, it)));
    let mut call = match &batch[0].command {
        Command::Reclaim(claim) => ScriptCall::reclaim(claim),
        Command::Apply(_) | Command::AcquireAll => ScriptCall::lock(requests),
    };
    call.argv.extend(batch[0].admission.as_ref().map(|it| it.argument.to_string()));
    call
}

/// Shows the coverage what a reclaim is about to find.
fn log_reclaim(node: &Node, request: &Request) {
    let holders = node.inspect(&request.lock).map(|it| it.holders).unwrap_or_default();
    let found = match holders.iter().any(|it| *it.ticket == *request.ticket) {
        true => "its hold",
        false if holders.is_empty() => "no hold",
        false => "only other holds",
    };
    tracing::debug!("a reclaim finds {found}");
}

pub fn open(node: &Arc<Node>, client_id: &str) -> BackendHandle {
    let (published, mut events_in_flight) = unbounded_channel();
    let (delivered, events) = unbounded_channel();
    let connection = node.accept(client_id, published);
    let gatekeeper = node.epochs.is_some().then(|| Gatekeeper::new(node, &connection, &delivered));
    let event_delivery = match gatekeeper.clone() {
        Some(gatekeeper) => tokio::spawn(gatekeeper.run(events_in_flight, delivered)),
        None => tokio::spawn(async move {
            while let Some(InFlight {
                arrives_at,
                incoming,
            }) = events_in_flight.recv().await
            {
                sleep_until(arrives_at).await;
                let _ = incoming.into_event().map(|event| delivered.send(event));
            }
        }),
    };

    let (calls, calls_in_flight) = unbounded_channel();
    let call_delivery = tokio::spawn(deliver_calls(
        node.clone(),
        connection.clone(),
        calls_in_flight,
    ));
    let backend = Arc::new(SimulatedBackend {
        node: node.clone(),
        connection,
        gatekeeper,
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
        let admission = first.admission.clone();
        let mut batch = vec![first];
        // The real client repeats the requests of a refused batch one by one.
        if batch[0].command.operation().is_some() && !node.server().db.is_full {
            next = calls.try_recv().ok();
            // A call that arrived sooner than its distance allows would make the others look slow.
            let distance = *connection.round_trip.lock().unwrap() / 2;
            let may_join = |call: &mut CallInFlight| {
                call.command.operation().is_some()
                    && call.admission == admission
                    && call.sent_at.elapsed() >= distance
                    && !one_in(4)
            };
            while let Some(call) = next.take_if(may_join) {
                batch.push(call);
                next = calls.try_recv().ok();
            }
            encode::acquires_first(&mut batch, |call| {
                (call.command.operation().unwrap(), &call.requests[0])
            });
        }
        let call = encode_batch(&batch);
        if !admission.map_or(connection.is_up(), |it| connection.carries(it.socket)) {
            // The call is dropped, or it lingers in a buffer and still runs.
            if node.fault_one_in(2) {
                tokio::spawn(execute_late(node.clone(), call));
            }
            continue;
        }
        if node.fault_one_in(50) {
            tokio::spawn(execute_late(node.clone(), call.clone()));
        }
        if let Command::Reclaim(claim) = &batch[0].command {
            log_reclaim(&node, &claim.request);
        }
        let replies = match node.serving(&connection).execute(&call) {
            Ok(replies) => replies.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(refusal(error)); batch.len()],
        };
        assert_eq!(replies.len(), batch.len());
        let latency = node.latency(&connection);
        let is_dropped = node.fault_one_in(100) || connection.loses_reply.swap(false, Relaxed);
        let server_number = |node: &Node| node.epochs.as_ref().map(|it| it.server_number());
        let (node, sender) = (node.clone(), server_number(&node));
        tokio::spawn(async move {
            sleep(latency).await;
            // A server that stops may not have sent its last replies.
            if !is_dropped && (server_number(&node) == sender || one_in(2)) {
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
    async fn send(&self, command: Command, requests: &[Request]) -> Result<Reply> {
        let name = command.operation().map_or("all", |operation| {
            self.names.record(operation, &requests[0]);
            self.names.name(operation, &requests[0])
        });
        let access = command.access();
        let send = |admission| self.exchange(command, name, requests, admission);
        let line = match &self.gatekeeper {
            Some(gatekeeper) => gatekeeper.pass(access, |it| send(Some(it))).await?,
            None => send(None).await?,
        };
        Ok(codec::decode_reply(&line, requests[0].lease).expect(&line))
    }

    async fn exchange(
        &self,
        command: Command,
        name: &'static str,
        requests: &[Request],
        admission: Option<Admission>,
    ) -> Result<String> {
        self.connection.requests.fetch_add(1, Relaxed);
        let (reply_to, reply) = oneshot::channel();
        let _ = self.calls.send(CallInFlight {
            sent_at: Instant::now(),
            arrives_at: Instant::now() + self.node.latency(&self.connection),
            command,
            admission,
            name,
            requests: requests.to_vec(),
            reply_to,
        });
        match timeout(SECOND, reply).await {
            Ok(Ok(reply)) => reply,
            _ => Err(BackendError::transient("request timed out")),
        }
    }

    /// Runs a call that is not part of the lock script.
    async fn round_trip<T>(&self, call: impl FnOnce(&Node) -> T) -> Result<T> {
        sleep(self.node.latency(&self.connection)).await;
        self.node.running().await;
        let reply = self.connection.is_up().then(|| call(&self.node.serving(&self.connection)));
        sleep(self.node.latency(&self.connection)).await;
        let reply = reply.filter(|_| self.connection.is_up());
        reply.ok_or(BackendError::transient("disconnected"))
    }

    async fn run_fenced(&self, name: &str, argv: &[&str]) -> Result<Vec<String>> {
        let call = |node: &Node| node.execute_fenced(name, argv);
        self.round_trip(call).await?.map_err(refusal)
    }

    fn lookout(&self) -> Option<&Lookout> {
        self.gatekeeper.as_ref()?.lookout.as_ref()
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
        self.connection.is_up() && self.gatekeeper.as_ref().is_none_or(|it| it.is_open())
    }

    fn is_recovering(&self, _name: &str) -> bool {
        self.gatekeeper.as_ref().is_some_and(|it| it.is_closed())
    }

    fn possibly_lost(&self, _name: &str) -> Option<LostWrites> {
        self.lookout()?.detector.possibly_lost()
    }

    fn time_left_to_old_primary(&self, _name: &str) -> Duration {
        let is_open = self.gatekeeper.as_ref().is_some_and(|it| it.is_open());
        let lookout = self.lookout().filter(|_| !is_open);
        lookout.map_or(Duration::ZERO, |it| it.detector.time_left_to_predecessor())
    }

    fn check_health(&self) {
        if let Some(lookout) = self.lookout() {
            lookout.check_health();
        }
    }

    async fn queue_idle_time(&self, name: &str) -> Result<Option<Duration>> {
        self.round_trip(|node| node.queue_idle_time(name)).await
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.send(Command::Apply(operation), std::slice::from_ref(request)).await
    }

    async fn reclaim(&self, claim: &Claim) -> Result<Reply> {
        let command = Command::Reclaim(Box::new(claim.clone()));
        self.send(command, std::slice::from_ref(&claim.request)).await
    }

    async fn try_acquire_all(&self, requests: &[Request]) -> Result<Reply> {
        self.send(Command::AcquireAll, requests).await
    }

    async fn has_receipt(&self, request: &Request) -> Result<bool> {
        self.round_trip(|node| node.has_receipt(request)).await
    }

    async fn inspect(&self, name: &str) -> Result<Vec<LockInfo>> {
        assert!(!name.contains('*'), "patterns are not simulated");
        let lock = self.round_trip(|node| node.inspect(name)).await?;
        Ok(Vec::from_iter(lock))
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        let mut locks = self.inspect(name).await?;
        locks.iter_mut().for_each(|lock| lock.waiters.clear());
        locks.retain(|lock| !lock.holders.is_empty());
        Ok(locks)
    }

    async fn inspect_possible_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        if let Some(gatekeeper) = &self.gatekeeper {
            gatekeeper.wait_at_gate().await?;
        }
        self.inspect_holders(name).await
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.update_fenced("write", name, token, value).await
    }

    async fn write_record(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        if self.is_recovering(name) {
            tracing::debug!("a record is written at a closed gate");
        }
        let outcome = self.update_fenced("record", name, token, value).await?;
        self.lookout().inspect(|it| it.detector.on_record_written());
        Ok(outcome)
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        Ok(self.run_fenced(name, &["read"]).await?.into_iter().nth(1))
    }

    fn close(&self) {
        self.node.close(&self.connection);
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}
