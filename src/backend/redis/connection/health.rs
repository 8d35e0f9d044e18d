//! One health check: does the server reply, and is it still a primary?
//!
//! The check is a `HELLO`. A client that has had a write lock sends `INFO replication` instead, which
//! also gives its [`Lineage`] a checkpoint. Unless that reply shows a primary, `HELLO` decides.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;

use super::handshake::{self, HELLO};
use super::{ConnectionEvent, Socket};
use crate::backend::redis::lineage::{INFO_REPLICATION, Lineage, Replication};
use crate::protocol::BackendError;
use crate::sync::MutexExt;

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
}

impl HealthCheck<'_> {
    /// Has no timeout.
    pub async fn run(&mut self) -> Health {
        let Socket { raw, config, .. } = self.socket;
        if let Some(lineage) = self.lineage
            && config.has_written.load(Relaxed)
        {
            let asked_at = Instant::now();
            let replication = match raw.send(INFO_REPLICATION).await {
                Ok(info) => Replication::parse(&info.concat()),
                Err(BackendError::Permanent(_)) => Replication::Hidden,
                Err(BackendError::Transient(_)) => return self.hello().await,
            };
            if replication == Replication::Hidden {
                self.lineage = None;
            }
            let is_primary = matches!(
                replication,
                Replication::Primary(_) | Replication::Unreplicated
            );
            let lost = lineage.lock_unpoisoned().on_checked(replication, asked_at);
            if let Some(lost) = lost {
                (self.socket.listener)(ConnectionEvent::PrimaryChanged(lost));
            }
            if is_primary {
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
