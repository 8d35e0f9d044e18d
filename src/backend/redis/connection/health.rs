//! One health check: does the server reply, and is it still a primary?
//!
//! The check is an `INFO replication`, which also informs the [`Lineage`] and the [`Detector`]. Unless
//! that reply shows a primary, `HELLO` decides.

use std::sync::Mutex;

use tokio::time::Instant;

use super::handshake::{self, HELLO};
use super::{ConnectionEvent, Socket};
use crate::backend::redis::lineage::{INFO_REPLICATION, Lineage, Replication};
use crate::backend::redis::primary::detector::Detector;
use crate::protocol::BackendError;
use crate::sync::MutexExt;

pub const FAILING_OVER: &str = "failing over to a new primary";

pub(super) enum Health {
    Good,
    /// The server cannot store locks any longer, for example after a demotion.
    Unsuitable(BackendError),
    /// The request has failed.
    Unknown,
}

pub(super) struct HealthCheck<'a> {
    pub socket: &'a Socket,
    /// `None` on an auxiliary connection, and if the server hides its offsets.
    pub lineage: Option<&'a Mutex<Lineage>>,
    pub detector: Option<&'a Detector>,
}

impl HealthCheck<'_> {
    /// Has no timeout.
    pub async fn run(&mut self) -> Health {
        while let Some(lineage) = self.lineage {
            let asked_at = Instant::now();
            let replication = match self.socket.raw.send(INFO_REPLICATION).await {
                Ok(info) => Replication::parse(&info.concat()),
                Err(BackendError::Permanent(_)) => Replication::Hidden,
                Err(BackendError::Transient(_)) => break,
            };
            if replication == Replication::Replica {
                break;
            }
            let (lost, report) = {
                let mut lineage = lineage.lock_unpoisoned();
                (
                    lineage.on_checked(&replication, asked_at),
                    lineage.report(&replication),
                )
            };
            if let Some(lost) = lost {
                (self.socket.listener)(ConnectionEvent::PrimaryChanged(lost));
                // A proxy has kept the socket open. Its requests bypass the new primary's gate, so it
                // must not be used any further.
                return Health::Unsuitable(BackendError::transient(FAILING_OVER));
            }
            let is_credible = self.detector.is_none_or(|it| it.on_checked(report, asked_at));
            if is_credible && replication == Replication::Hidden {
                self.lineage = None;
            } else if is_credible {
                return Health::Good;
            }
        }
        self.hello().await
    }

    async fn hello(&self) -> Health {
        let Socket { raw, config, .. } = self.socket;
        match raw.send(HELLO).await.map(|hello| handshake::check_server(config, &hello)) {
            Ok(Ok(())) => Health::Good,
            Ok(Err(error)) => Health::Unsuitable(error),
            Err(_) => Health::Unknown,
        }
    }
}
