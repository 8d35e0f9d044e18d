//! A [`Backend`] that can move between primaries. Its handshakes and health checks are a model, which
//! feeds the library's own [`Lineage`].

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep};

use super::primary::Primary;
use crate::clock::Clock;
use crate::lineage::{Lineage, Replication};
use crate::protocol::{
    Backend, BackendHandle, Capabilities, Event, LockInfo, LostWrites, Operation, Reply, Request,
    Result,
};
use crate::{MILLI, SECOND, transport};

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Route {
    Sentinel,
    SentinelWithoutInfo,
    /// Every primary has the same address.
    Proxy,
}

pub struct Link {
    client_id: String,
    route: Route,
    events: UnboundedSender<Event>,
    state: Mutex<State>,
}

struct State {
    primary: Arc<Primary>,
    backend: Arc<dyn Backend>,
    lineage: Lineage,
    visited: BTreeSet<usize>,
    /// The names whose holders were listed, which is the first step of a repetition.
    listed: BTreeSet<String>,
}

fn connect(primary: &Primary, client_id: &str, sink: &UnboundedSender<Event>) -> Arc<dyn Backend> {
    let BackendHandle {
        backend,
        mut events,
    } = transport::open(&primary.node, client_id);
    let sink = sink.clone();
    tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            let _ = sink.send(event);
        }
    });
    backend
}

impl Link {
    pub fn open(
        primary: &Arc<Primary>,
        client_id: &str,
        route: Route,
    ) -> (Arc<Self>, BackendHandle) {
        let (sender, events) = unbounded_channel();
        let link = Arc::new(Self {
            client_id: client_id.to_owned(),
            route,
            state: Mutex::new(State {
                primary: primary.clone(),
                backend: connect(primary, client_id, &sender),
                lineage: Lineage::default(),
                visited: BTreeSet::new(),
                listed: BTreeSet::new(),
            }),
            events: sender,
        });
        link.handshake(primary);
        let (backend, checked) = (link.clone(), link.clone());
        tokio::spawn(async move {
            loop {
                sleep(15 * SECOND).await;
                checked.check_health();
            }
        });
        (link, BackendHandle { backend, events })
    }

    /// Reconnects, possibly to the same primary. Returns what it has reported to the engine.
    pub async fn move_to(&self, primary: &Arc<Primary>) -> Option<LostWrites> {
        self.backend().close();
        let _ = self.events.send(Event::Disconnected);
        sleep(20 * MILLI).await;
        self.state().primary = primary.clone();
        self.state().backend = connect(primary, &self.client_id, &self.events);
        let _ = self.events.send(Event::Reconnected);
        let lost = self.handshake(primary)?;
        let _ = self.events.send(Event::PrimaryChanged(lost));
        Some(lost)
    }

    pub fn has_visited(&self, primary: &Primary) -> bool {
        self.state().visited.contains(&primary.id)
    }

    pub fn take_listed(&self) -> BTreeSet<String> {
        take(&mut self.state().listed)
    }

    fn handshake(&self, primary: &Primary) -> Option<LostWrites> {
        self.state().visited.insert(primary.id);
        let address = match self.route {
            Route::Proxy => "proxy".to_owned(),
            _ => primary.id.to_string(),
        };
        self.state().lineage.on_connected(&address, &self.ask(primary), Instant::now())
    }

    fn ask(&self, primary: &Primary) -> Replication {
        match self.route {
            Route::SentinelWithoutInfo => Replication::Hidden,
            _ => Replication::parse(&primary.info()),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn backend(&self) -> Arc<dyn Backend> {
        self.state().backend.clone()
    }
}

#[async_trait]
impl Backend for Link {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            can_change_primary: self.route != Route::Proxy,
            ..self.backend().capabilities()
        }
    }

    fn clock(&self) -> Clock {
        Instant::now
    }

    fn accepts_requests(&self) -> bool {
        self.backend().accepts_requests()
    }

    fn reports_lost_writes(&self) -> bool {
        true
    }

    fn check_health(&self) {
        let mut state = self.state();
        if state.backend.accepts_requests() {
            let replication = self.ask(&state.primary);
            assert_eq!(state.lineage.on_checked(&replication, Instant::now()), None);
        }
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.backend().call(operation, request).await
    }

    async fn queue_idle_time(&self, name: &str) -> Result<Option<Duration>> {
        self.backend().queue_idle_time(name).await
    }

    async fn has_receipt(&self, request: &Request) -> Result<bool> {
        self.backend().has_receipt(request).await
    }

    async fn inspect(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.backend().inspect(name).await
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.state().listed.insert(name.to_owned());
        self.backend().inspect_holders(name).await
    }
}
