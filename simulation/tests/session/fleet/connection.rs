//! A connection with a constant latency, and the timeouts of the Redis backend.
//!
//! A call fails only if the whole connection is silent for the response timeout, and the server
//! still runs it. That failure starts a health check. If the check times out too, the client sees a
//! disconnect, and a reconnect when the reply arrives.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::server::{Call, Command, Output, Server, Socket, Timed};
use crate::protocol::{BackendError, Event, Result};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const READ_GRACE: Duration = Duration::from_millis(100);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(15);

pub struct Connection {
    server: Server,
    channel: String,
    round_trip: Duration,
    events: UnboundedSender<Event>,
    state: Mutex<State>,
    health_check_requested: Notify,
    connected: Notify,
}

struct State {
    wire: Option<Wire>,
    /// What the client believes.
    is_connected: bool,
    loses_messages: bool,
    last_reply_at: Instant,
    /// Twice this is added to the response timeout.
    observed_round_trip: Duration,
}

/// Dropping it loses whatever is in flight.
struct Wire {
    to_server: UnboundedSender<Timed<Call>>,
    to_client: Socket,
    _tasks: JoinSet<()>,
}

impl Connection {
    pub(super) fn open(
        server: &Server,
        client_id: &str,
        round_trip: Duration,
        events: UnboundedSender<Event>,
    ) -> Arc<Self> {
        let connection = Arc::new(Self {
            server: server.clone(),
            channel: format!("wake:{client_id}"),
            round_trip,
            events,
            state: Mutex::new(State {
                wire: None,
                is_connected: true,
                loses_messages: false,
                last_reply_at: Instant::now(),
                observed_round_trip: round_trip,
            }),
            health_check_requested: Notify::new(),
            connected: Notify::new(),
        });
        connection.restore();
        connection
    }

    /// Ends the connection. Both sides notice.
    pub fn cut(&self) {
        self.state().wire = None;
        self.server.unsubscribe(&self.channel);
        self.set_connected(false);
    }

    pub fn restore(self: &Arc<Self>) {
        let (to_server, calls) = unbounded_channel();
        let (to_client, outputs) = unbounded_channel();
        let outbound = Duration::from_millis(self.round_trip.as_millis() as u64 / 2);
        let inbound = self.round_trip - outbound;
        let (server, this) = (self.server.clone(), self.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(carry(calls, outbound, move |call| server.receive(call)));
        tasks.spawn(carry(outputs, inbound, move |output| this.receive(output)));
        tasks.spawn(self.clone().monitor_health());
        self.server.subscribe(&self.channel, to_client.clone());
        self.state().wire = Some(Wire {
            to_server,
            to_client,
            _tasks: tasks,
        });
        self.set_connected(true);
    }

    pub(super) fn lose_messages(&self) {
        self.state().loses_messages = true;
    }

    pub(super) fn report(&self, event: Event) {
        let _ = self.events.send(event);
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state().is_connected
    }

    pub(super) fn check_health(&self) {
        self.health_check_requested.notify_one();
    }

    pub(super) async fn wait_until_connected(&self) -> Result<()> {
        if !self.is_connected() {
            let connected = timeout(RESPONSE_TIMEOUT, self.connected.notified()).await;
            connected.map_err(|_| BackendError::transient("not connected"))?;
        }
        Ok(())
    }

    /// Sends the command at once, so that commands stay in order.
    pub(super) fn call(
        self: &Arc<Self>,
        command: Command,
    ) -> impl Future<Output = Result<Vec<String>>> + use<> {
        let (this, reply) = (self.clone(), self.send(command));
        async move {
            this.while_responsive(reply).await.unwrap_or_else(|| {
                this.check_health();
                Err(BackendError::transient("request timed out"))
            })
        }
    }

    fn send(&self, command: Command) -> impl Future<Output = Result<Vec<String>>> + Unpin + use<> {
        let (reply_to, reply) = oneshot::channel();
        if let Some(wire) = &self.state().wire {
            let socket = wire.to_client.clone();
            let _ = wire.to_server.send(Timed::now(Call {
                command,
                socket,
                reply_to,
            }));
        }
        reply.map(|reply| reply.map_err(|_| BackendError::transient("connection lost")))
    }

    fn receive(&self, output: Output) {
        match output {
            Output::Event(_) if self.state().loses_messages => {}
            Output::Event(event) => self.report(event),
            Output::Reply { lines, to } => {
                self.state().last_reply_at = Instant::now();
                let _ = to.send(lines);
            }
        }
    }

    async fn while_responsive<F: Future>(&self, reply: F) -> Option<F::Output> {
        let (mut reply, mut idle_since) = (pin!(reply), Instant::now());
        loop {
            let limit = RESPONSE_TIMEOUT + READ_GRACE + 2 * self.state().observed_round_trip;
            if let Ok(reply) = timeout_at(idle_since + limit, &mut reply).await {
                return Some(reply);
            }
            idle_since = Some(self.state().last_reply_at).filter(|at| *at > idle_since)?;
        }
    }

    async fn monitor_health(self: Arc<Self>) {
        loop {
            let _ = timeout(
                HEALTH_CHECK_INTERVAL,
                self.health_check_requested.notified(),
            )
            .await;
            let (sent_at, mut reply) = (Instant::now(), self.send(Command::HealthCheck));
            let mut ceiling = self.state().observed_round_trip;
            if self.while_responsive(&mut reply).await.is_none() {
                self.set_connected(false);
                let _ = reply.await;
                self.set_connected(true);
                self.check_health();
                ceiling = RESPONSE_TIMEOUT;
            }
            self.state().observed_round_trip = sent_at.elapsed().min(ceiling);
        }
    }

    fn set_connected(&self, is_connected: bool) {
        if std::mem::replace(&mut self.state().is_connected, is_connected) == is_connected {
            return;
        }
        if is_connected {
            self.report(Event::Reconnected);
            self.connected.notify_waiters();
        } else {
            self.report(Event::Disconnected);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

async fn carry<T>(mut items: UnboundedReceiver<Timed<T>>, latency: Duration, deliver: impl Fn(T)) {
    while let Some(Timed { at, item }) = items.recv().await {
        if Instant::now() < at + latency {
            sleep_until(at + latency).await;
        }
        deliver(item);
    }
}
