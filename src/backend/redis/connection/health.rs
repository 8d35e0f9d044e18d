//! One health check: does the server reply, and is it still a primary?
//!
//! The check is a `HELLO`. A client that has had a write lock sends `INFO replication` instead, which
//! also gives its [`Lineage`] a checkpoint. Unless that reply shows a primary, `HELLO` decides.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;

use super::Socket;
use crate::backend::redis::handshake::{self, HELLO};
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
            match raw.send(INFO_REPLICATION).await.map(|it| Replication::parse(&it.concat())) {
                Ok(Replication::Primary(stream)) => {
                    lineage.lock_unpoisoned().add_checkpoint(stream, asked_at);
                    return Health::Good;
                }
                Ok(Replication::Unreplicated) => return Health::Good,
                Ok(Replication::Hidden) | Err(BackendError::Permanent(_)) => self.lineage = None,
                Ok(Replication::Replica) | Err(BackendError::Transient(_)) => {}
            }
        }
        match raw.send(HELLO).await.map(|hello| handshake::check_server(config, &hello)) {
            Ok(Ok(())) => Health::Good,
            Ok(Err(error)) => Health::Unsuitable(error),
            Err(_) => Health::Unknown,
        }
    }
}
