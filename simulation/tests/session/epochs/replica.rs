//! A node's replica, the authority that can promote it, and a client's [`Detector`] for them.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::lineage::{Lineage, Replication};
use crate::node::{Connection, Node};
use crate::primary::authority::{Authority, Verdict};
use crate::primary::detector::Detector;
use crate::primary::standing::{Chooser, Primary, Report, Standing};
use crate::protocol::Event;
use crate::{MILLI, SECOND, up_to};

/// Each primary has this one, so only its stream tells it from another.
const ADDRESS: &str = "primary";

/// A primary's link to its replica. The stream grows by one byte in each millisecond.
#[derive(Clone, Copy)]
pub struct Link {
    started: Instant,
    /// The time of the first acknowledgement. The others follow once a second.
    phase: Duration,
    pub end: Option<LinkEnd>,
}

#[derive(Clone, Copy)]
pub enum LinkEnd {
    /// Nothing has arrived since this time.
    Silent(Instant),
    Closed,
}

impl Link {
    pub fn new() -> Self {
        Self {
            started: Instant::now() - 10 * SECOND,
            phase: up_to(SECOND),
            end: None,
        }
    }

    /// Returns the reply to `INFO replication`. Redis measures the lag with a clock of whole seconds.
    pub fn info(&self, stream_id: u64) -> String {
        let now = self.started.elapsed();
        let replica = |heard_until: Duration| {
            let acknowledged = self.phase + SECOND * (heard_until - self.phase).as_secs() as u32;
            let (offset, lag) = (
                acknowledged.as_millis(),
                now.as_secs() - acknowledged.as_secs(),
            );
            format!("slave0:ip=replica,state=online,offset={offset},lag={lag}\n")
        };
        let replica = match self.end {
            None => replica(now),
            Some(LinkEnd::Silent(since)) => replica(since - self.started),
            Some(LinkEnd::Closed) => String::new(),
        };
        format!(
            "role:master\n{replica}master_replid:{stream_id}\nmaster_replid2:0\n\
             master_repl_offset:{}\nsecond_repl_offset:-1\nrepl_backlog_active:1\n",
            now.as_millis() + 1
        )
    }
}

/// Drives a detector as `backend::redis::connection` does.
pub struct Lookout {
    pub detector: Detector,
    lineage: Mutex<Lineage>,
    node: Arc<Node>,
    connection: Arc<Connection>,
    check_requested: Notify,
    deliver: Box<dyn Fn(Event) + Send + Sync>,
}

impl Lookout {
    pub fn new(
        chooser: Chooser,
        node: &Arc<Node>,
        connection: &Arc<Connection>,
        deliver: impl Fn(Event) + Send + Sync + 'static,
    ) -> Self {
        let lookout = Self {
            detector: Detector::new(Standing::new(chooser, 0)),
            lineage: Mutex::default(),
            node: node.clone(),
            connection: connection.clone(),
            check_requested: Notify::new(),
            deliver: Box::new(deliver),
        };
        lookout.on_connected();
        lookout
    }

    pub fn on_connected(&self) {
        let (now, round_trip) = (Instant::now(), *self.connection.round_trip.lock().unwrap());
        self.detector
            .on_connected(self.record(&self.ask_primary(), now), now, round_trip);
    }

    pub fn check_health(&self) {
        self.detector.on_demand();
        self.check_requested.notify_one();
    }

    pub fn on_request(&self) {
        if self.detector.on_request() {
            self.check_requested.notify_one();
        }
    }

    pub async fn confirm(&self) -> bool {
        self.on_request();
        let is_confirmed = self.detector.confirm().await;
        if !is_confirmed {
            debug!("a grant does not count");
        }
        is_confirmed
    }

    pub async fn run(&self) -> Infallible {
        let checks = async {
            loop {
                self.check_requested.notified().await;
                while !self.check().await {}
            }
        };
        tokio::select! {
            biased;
            never = checks => never,
            never = self.detector.run(self) => never,
        }
    }

    /// Returns whether there was a credible reply.
    async fn check(&self) -> bool {
        let (asked_at, socket) = (Instant::now(), self.connection.socket());
        self.connection.checks.fetch_add(1, Relaxed);
        sleep(self.node.latency(&self.connection)).await;
        self.node.running().await;
        let replication = self.connection.carries(socket).then(|| self.ask_primary());
        sleep(self.node.latency(&self.connection)).await;
        match replication.filter(|_| self.connection.carries(socket)) {
            Some(reply) => self.detector.on_checked(self.record(&reply, asked_at), asked_at),
            None => {
                sleep(SECOND).await;
                false
            }
        }
    }

    fn ask_primary(&self) -> Replication {
        Replication::parse(&self.node.serving(&self.connection).replication_info())
    }

    fn record(&self, replication: &Replication, asked_at: Instant) -> Option<Report> {
        let mut lineage = self.lineage.lock().unwrap();
        lineage.on_connected(ADDRESS, replication, asked_at);
        lineage.report(replication)
    }
}

impl Authority for Lookout {
    async fn ask(&self, primary: &Primary) -> Verdict {
        let asked_at = Instant::now();
        self.connection.questions.fetch_add(1, Relaxed);
        if self.connection.loses_question.swap(false, Relaxed) {
            pending().await
        }
        if self.node.epochs().hosting.replica == Some(Chooser::Name) {
            self.node.running().await;
        }
        sleep(2 * self.node.latency(&self.connection) + MILLI).await;
        if !self.connection.reaches_authority() {
            Verdict::Unknown
        } else if primary.stream_id == self.node.epochs().server_number().to_string() {
            debug!("the authority confirms the primary");
            Verdict::Confirmed(asked_at)
        } else {
            Verdict::Replaced
        }
    }

    fn check_primary(&self) {
        self.check_requested.notify_one();
    }

    fn on_replaced(&self) {
        debug!("a client leaves an old primary");
        self.node.move_to_primary(&self.connection);
    }

    fn on_lapsed(&self, _: &Primary) {
        debug!("holds fall back");
        (self.deliver)(Event::Unconfirmed);
    }
}
