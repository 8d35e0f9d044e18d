//! Connects a connection's [`Detector`] to its sockets, and to whatever chooses its primary.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::name::ask_name;
use super::supervisor::Supervisor;
use super::{Connection, ConnectionEvent, Socket, UNREPLICATED};
use crate::backend::redis::config::{Discovery, ServerConfig};
use crate::backend::redis::primary::authority::{Authority, Verdict};
use crate::backend::redis::primary::detector::{Detector, UNCONFIRMED};
use crate::backend::redis::primary::standing::{Chooser, Primary, Standing};
use crate::backend::redis::sentinel::Sentinels;
use crate::protocol::{LostWrites, Strings};

struct Deployment<'a> {
    supervisor: &'a Supervisor,
    config: &'a ServerConfig,
    sentinels: Option<&'a Sentinels>,
}

pub(super) fn new_detector(config: &ServerConfig) -> Detector {
    let chooser = match config.discovery {
        Discovery::Direct => Chooser::Name,
        Discovery::Sentinel(_) => Chooser::Sentinels,
        Discovery::Cluster { .. } => Chooser::OtherPrimaries,
    };
    Detector::new(Standing::new(chooser, config.replicas))
}

impl Supervisor {
    pub async fn keep_confirmed(
        &self,
        config: &ServerConfig,
        sentinels: Option<&Sentinels>,
    ) -> Infallible {
        let deployment = Deployment {
            supervisor: self,
            config,
            sentinels,
        };
        match &self.detector {
            Some(detector) => detector.run(&deployment).boxed().await,
            None => pending().await,
        }
    }
}

impl Authority for Deployment<'_> {
    async fn ask(&self, primary: &Primary) -> Verdict {
        if let Some(sentinels) = self.sentinels {
            return sentinels.confirm(&primary.address).await;
        }
        if let Some(peers) = &self.config.peers
            && let Some(verdict) = peers.vote(&primary.address).await
        {
            return verdict;
        }
        let socket = self.supervisor.state.borrow().clone();
        match (socket, &self.config.peers) {
            (Ok(socket), None) => ask_name(self.config, &socket.raw, &primary.stream_id).await,
            // The only shard of a cluster has no voters, and so fails over only by hand.
            (Ok(_), Some(_)) => Verdict::Confirmed(Instant::now()),
            // The supervisor is already trying to connect.
            (Err(_), _) => Verdict::Unknown,
        }
    }

    fn check_primary(&self) {
        self.supervisor.redial.on_health_check_requested();
        self.supervisor.health_check_requested.notify_one();
    }

    fn on_replaced(&self) {
        match &self.config.peers {
            Some(peers) => peers.refresh_slot_map(),
            None => self.supervisor.is_replaced.notify_waiters(),
        }
    }

    fn on_lapsed(&self, primary: &Primary) {
        tracing::warn!(
            "{}: nothing confirms that the server is still the primary, so the locks that its \
             replicas may lack are given up",
            primary.address
        );
        (self.supervisor.listener)(ConnectionEvent::Unconfirmed);
    }
}

impl Connection {
    /// Returns what the replicas may lack, while the primary has been unconfirmed for too long.
    pub fn possibly_lost(&self) -> Option<LostWrites> {
        self.detector.as_ref()?.possibly_lost()
    }

    /// Once the gate is open, it has outlasted every grant of the old primary.
    pub fn time_left_to_old_primary(&self) -> Duration {
        let detector = self.detector.as_ref().filter(|_| !self.accepts_requests());
        detector.map_or(Duration::ZERO, |it| it.time_left_to_predecessor())
    }

    pub fn on_record_written(&self) {
        self.detector.iter().for_each(|it| it.on_record_written());
    }

    /// Returns whether the server lacks a replica, and may have been replaced by it.
    pub fn is_doubted(&self) -> bool {
        self.detector.as_ref().is_some_and(|it| it.is_doubted())
    }

    /// Must precede each lock request.
    pub(super) fn refresh_confirmation(&self) {
        if self.detector.as_ref().is_some_and(|it| it.on_request()) {
            self.health_check_requested.notify_one();
        }
    }

    pub(super) fn is_confirmed(&self, socket: &Arc<Socket>) -> bool {
        let is_current = || self.is_current(socket);
        self.detector.as_ref().is_none_or(|it| it.allows_grant_through(is_current))
    }

    /// Waits briefly, and returns whether the server of `socket` is confirmed as the primary.
    pub(super) async fn confirm(&self, socket: &Arc<Socket>) -> bool {
        let Some(detector) = &self.detector else {
            return true;
        };
        // A slow reply can outlast the check that was sent beside its request.
        self.refresh_confirmation();
        detector.confirm().await && self.is_current(socket)
    }

    /// Turns the grants in a reply of the lock script into errors, unless its server is confirmed.
    pub(super) async fn confirm_grants(&self, socket: &Arc<Socket>, reply: Strings) -> Strings {
        let is_grant = |line: &str| line.starts_with("granted");
        if !reply.iter().any(is_grant) || self.confirm(socket).await {
            return reply;
        }
        let failure = format!("{UNREPLICATED}{}: {UNCONFIRMED}", socket.raw.address);
        reply.iter().map(|line| if is_grant(line) { &failure } else { line }).collect()
    }
}
