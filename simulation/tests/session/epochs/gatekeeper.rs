//! One client's [`Keeper`], driven as `backend::redis::connection` drives it.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, WeakUnboundedSender};
use tokio::time::{sleep, sleep_until};
use tracing::debug;

use super::replica::Lookout;
use super::server::{CHANNEL, in_namespace};
use crate::MILLI;
use crate::gate::{Access, Pass};
use crate::keeper::{Answer, Identity, Keeper, Notice, Server};
use crate::node::{Connection, InFlight, Incoming, Node};
use crate::primary::detector::UNCONFIRMED;
use crate::protocol::{BackendError, Event, Result};

pub struct Gatekeeper {
    keeper: Keeper,
    /// Only if the node has a replica.
    pub lookout: Option<Lookout>,
    node: Arc<Node>,
    connection: Arc<Connection>,
    /// The latest that the client knows of.
    socket: AtomicU64,
    /// Weak, so that the stream of events ends with [`run`](Self::run).
    events: WeakUnboundedSender<Event>,
}

/// What the gate adds to a request.
#[derive(Clone, PartialEq)]
pub struct Admission {
    pub argument: Arc<str>,
    pub socket: u64,
}

struct Socket<'a> {
    client: &'a Gatekeeper,
    number: u64,
    identity: Identity,
    own_channel: String,
}

impl Gatekeeper {
    pub fn new(
        node: &Arc<Node>,
        connection: &Arc<Connection>,
        events: &UnboundedSender<Event>,
    ) -> Arc<Self> {
        let keeper = Keeper::default();
        if node.epochs().hosting.evicts {
            keeper.pin_keys();
        }
        let sink = events.downgrade();
        let deliver = move |event| drop(sink.upgrade().map(|events| events.send(event)));
        let replica = node.epochs().hosting.replica;
        Arc::new(Self {
            keeper,
            lookout: replica.map(|chooser| Lookout::new(chooser, node, connection, deliver)),
            node: node.clone(),
            connection: connection.clone(),
            socket: AtomicU64::new(0),
            events: events.downgrade(),
        })
    }

    pub fn is_open(&self) -> bool {
        self.keeper.gate().is_open()
    }

    pub fn is_closed(&self) -> bool {
        self.keeper.gate().is_closed()
    }

    pub async fn admit(&self, access: Access) -> Result<Pass> {
        let recoveries = self.keeper.gate().recoveries();
        match self.keeper.try_admit(access, recoveries) {
            Some(pass) => Ok(pass),
            None => self.keeper.admit(access, recoveries).await,
        }
    }

    /// Sends a request to the lock script, if the gate admits it.
    pub async fn pass<F: Future<Output = Result<String>>>(
        &self,
        access: Access,
        send: impl FnOnce(Admission) -> F,
    ) -> Result<String> {
        let pass = self.admit(access).await.inspect_err(|error| {
            if error.is_recovering() {
                debug!("the gate holds a request back");
            }
        })?;
        let admission = Admission {
            argument: pass.argument.clone(),
            socket: self.socket.load(SeqCst),
        };
        self.lookout.iter().for_each(Lookout::on_request);
        let socket = admission.socket;
        let line = send(admission).await?;
        if line.starts_with("granted") {
            self.confirm(socket).await?;
        }
        if line == "closed" {
            debug!("the lock script refuses a request");
            self.keeper.on_refused(&pass);
            return Err(BackendError::recovering());
        }
        Ok(line)
    }

    /// Fails unless the absence of a holder means something.
    pub async fn wait_at_gate(&self) -> Result<()> {
        self.admit(Access::Rival).await?;
        self.confirm(self.socket.load(SeqCst)).await
    }

    async fn confirm(&self, socket: u64) -> Result<()> {
        let is_current = || socket == self.socket.load(SeqCst);
        match self.lookout.as_ref().filter(|it| !it.detector.allows_grant_through(is_current)) {
            Some(lookout) if !lookout.confirm().await || !is_current() => {
                Err(BackendError::transient(UNCONFIRMED))
            }
            _ => Ok(()),
        }
    }

    /// Runs the keeper on each socket, and delivers the events.
    pub async fn run(
        self: Arc<Self>,
        mut in_flight: UnboundedReceiver<InFlight>,
        _events: UnboundedSender<Event>,
    ) {
        let mut serving = Some(self.serve(0).boxed());
        let mut watching = self.lookout.as_ref().map(|it| it.run().boxed());
        loop {
            let arrival = async {
                let InFlight {
                    arrives_at,
                    incoming,
                } = in_flight.recv().await?;
                sleep_until(arrives_at).await;
                Some(incoming)
            };
            let incoming = tokio::select! {
                biased;
                Some(error) = OptionFuture::from(serving.as_mut()) => panic!("{error}"),
                Some(never) = OptionFuture::from(watching.as_mut()) => match never {},
                incoming = arrival => incoming,
            };
            if matches!(
                incoming,
                Some(Incoming::Disconnected | Incoming::Connected { .. })
            ) && serving.take().is_some()
            {
                self.deliver(Event::Disconnected);
                self.keeper.on_disconnected();
            }
            match incoming {
                None => return,
                Some(Incoming::Disconnected) => {}
                Some(Incoming::Connected { socket }) => {
                    self.lookout.iter().for_each(Lookout::on_connected);
                    serving = Some(self.serve(socket).boxed());
                }
                Some(Incoming::Announcement) => self.keeper.check(),
                Some(Incoming::Message(_)) if !self.is_open() => debug!("the gate drops a message"),
                Some(Incoming::Message(mut event)) => {
                    // As in `backend::redis::inbox`.
                    if let Event::Granted { grant, .. } = &mut event
                        && self.lookout.as_ref().is_some_and(|it| !it.detector.allows_grant())
                    {
                        grant.lease /= 3;
                    }
                    self.deliver(event);
                }
                Some(other) => other.into_event().into_iter().for_each(|it| self.deliver(it)),
            }
        }
    }

    async fn serve(&self, number: u64) -> BackendError {
        self.socket.store(number, SeqCst);
        let socket = Socket {
            client: self,
            number,
            identity: self.node.serving(&self.connection).epochs().identity(),
            own_channel: in_namespace(&self.connection.channel),
        };
        self.keeper.run(&socket).await
    }

    fn deliver(&self, event: Event) {
        let _ = self.events.upgrade().map(|events| events.send(event));
    }
}

impl Socket<'_> {
    /// Never completes if the socket breaks.
    async fn round_trip<T>(&self, request: impl FnOnce(&Node) -> T) -> T {
        self.travel().await;
        self.client.node.running().await;
        self.stall_if_broken().await;
        let reply = request(&self.client.node.serving(&self.client.connection));
        self.travel().await;
        self.stall_if_broken().await;
        reply
    }

    /// A client has connected before its program starts, so its first question takes no time.
    async fn travel(&self) {
        let Gatekeeper {
            keeper, connection, ..
        } = self.client;
        if self.number > 0 || keeper.gate().key().is_some() || keeper.gate().is_closed() {
            let distance = *connection.round_trip.lock().unwrap() / 2;
            sleep(distance + MILLI).await;
        }
    }

    async fn stall_if_broken(&self) {
        if !self.client.connection.carries(self.number) {
            pending().await
        }
    }
}

impl Server for Socket<'_> {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn channels(&self) -> [&str; 2] {
        [&self.own_channel, CHANNEL]
    }

    async fn call(&self, arguments: &[&str]) -> Result<Answer> {
        let request = |node: &Node| {
            let lines = node.execute_epoch(arguments).expect("the script works at maxmemory");
            if let [state, _, wait, _] = &lines[..]
                && state == "closed"
            {
                debug!("an epoch has a {wait} wait");
            }
            let key = node.epochs().key();
            Answer { key, lines }
        };
        Ok(self.round_trip(request).await)
    }

    async fn has_script(&self, source: &str) -> bool {
        self.round_trip(|node| node.epochs().has_script(source)).await
    }

    async fn load_script(&self, source: &str) {
        self.round_trip(|node| node.epochs().load_script(source)).await;
    }

    fn report(&self, notice: Notice) {
        let (epochs, channel) = (self.client.node.epochs(), &self.client.connection.channel);
        match notice {
            Notice::DataLost(loss) => {
                epochs.on_gate_closed(channel);
                self.client.deliver(Event::DataLost(loss));
            }
            Notice::Opened => {
                epochs.on_gate_opened(channel);
                self.client.deliver(Event::Reconnected);
            }
            Notice::Unguarded => panic!("the lock script can read the epoch's key"),
        }
    }
}
