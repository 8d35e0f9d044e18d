//! A socket as the [keeper](crate::backend::redis::epoch::keeper) sees it.
//!
//! Each node of a cluster needs a key in one of its own slots. Clients agree on it by taking the one that
//! was last announced, or else the first of a numbered series. If they disagree, each still waits for
//! its own key, but a brief wait takes as long as a full one.

use std::pin::pin;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::{ConnectionEvent, Listener};
use crate::backend::redis::config::{Discovery, ServerConfig};
use crate::backend::redis::epoch::Epochs;
use crate::backend::redis::epoch::keeper::{Answer, Identity, Notice, Server};
use crate::backend::redis::keys::hash_slot;
use crate::backend::redis::raw::RawConnection;
use crate::backend::redis::scripts::{EPOCH, ScriptCall};
use crate::protocol::{BackendError, Cause, LossKind, Result};
use crate::sync::MutexExt;

/// After this many redirects, the slot map is out of date.
const MAX_REDIRECTS: usize = 3;
/// How long to wait for a slot map in which the node has slots, before its callers are told.
const SLOT_MAP_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Node<'a> {
    pub raw: &'a RawConnection,
    pub config: &'a ServerConfig,
    pub epochs: &'a Epochs,
    pub identity: Identity,
    pub own_channel: &'a str,
    pub listener: &'a Listener,
    pub on_opened: Box<dyn Fn() + Send + Sync + 'a>,
    pub health_check_requested: &'a Notify,
    /// On a cluster, the key that was last announced or used.
    pub preferred_key: Mutex<Option<Arc<str>>>,
}

impl Node<'_> {
    /// A cluster delivers the announcements of all its nodes.
    pub fn on_announced(&self, key: &str) {
        if key.ends_with(&self.identity.name) {
            *self.preferred_key.lock_unpoisoned() = Some(key.into());
        }
    }

    /// Returns the keys to try, in order.
    async fn candidates(&self) -> Vec<Arc<str>> {
        let key = |number| Arc::from(self.epochs.keys.epoch(number, &self.identity.name));
        if !matches!(self.config.discovery, Discovery::Cluster { .. }) {
            return vec![key(0)];
        }
        let (mut map, address) = (self.epochs.slots.subscribe(), &self.config.address);
        let has_slots = map.wait_for(|map| map.iter().any(|it| it.primary == *address));
        let Ok(Ok(map)) = timeout(SLOT_MAP_TIMEOUT, has_slots).await else {
            return Vec::new();
        };
        let own = Vec::from_iter(map.iter().filter(|it| it.primary == *address));
        let is_own = |key: &Arc<str>| own.iter().any(|it| it.slots.contains(&hash_slot(key)));
        let preferred = self.preferred_key.lock_unpoisoned().clone();
        match preferred.filter(is_own) {
            Some(preferred) => vec![preferred],
            None => (0..).map(key).filter(is_own).take(MAX_REDIRECTS).collect(),
        }
    }

    async fn call_on(&self, key: &str, arguments: &[&str]) -> Result<Vec<String>> {
        let call = ScriptCall::new(&EPOCH, &[key.to_owned()], arguments);
        let mut request = pin!(self.raw.exchange_boxed(&call.command));
        let reply = match self.raw.while_responsive(request.as_mut()).await {
            Some(reply) => reply,
            None => {
                self.health_check_requested.notify_one();
                request.await
            }
        };
        Ok(reply.map_err(|error| self.explain(error))?.to_vec())
    }

    fn explain(&self, error: BackendError) -> BackendError {
        let is_key_denied = *error.cause() == Cause::Denied && error.to_string().contains("key");
        if !is_key_denied {
            return error;
        }
        error.map_message(|_| {
            format!(
                "the user may not access the key that protects locks from a loss of data \
                 (add the ACL rule ~{}:{{lockwright:*)",
                self.epochs.keys.namespace()
            )
        })
    }
}

impl Server for Node<'_> {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn channels(&self) -> [&str; 2] {
        [self.own_channel, &self.epochs.channel]
    }

    async fn call(&self, arguments: &[&str]) -> Result<Answer> {
        let mut error = BackendError::transient("the slot map gives this node no slots");
        for key in self.candidates().await {
            match self.call_on(&key, arguments).await {
                Err(redirect)
                    if matches!(redirect.cause(), Cause::SlotMoved | Cause::SlotMigrating(_)) =>
                {
                    self.preferred_key.lock_unpoisoned().take_if(|it| *it == key);
                    error = redirect.into_transient();
                }
                reply => {
                    self.preferred_key.lock_unpoisoned().get_or_insert_with(|| key.clone());
                    return reply.map(|lines| Answer { key, lines });
                }
            }
        }
        Err(error)
    }

    async fn has_script(&self, source: &str) -> bool {
        self.raw.can_run(source).await
    }

    async fn load_script(&self, source: &str) {
        // A missing marker only makes a later wait longer.
        let _ = self.raw.send(&["SCRIPT", "LOAD", source]).await;
    }

    fn report(&self, notice: Notice) {
        static UNGUARDED: Once = Once::new();
        let server = &self.config.address;
        match notice {
            Notice::DataLost(loss) => {
                match loss.kind {
                    LossKind::BeforeFirstUse => {
                        tracing::debug!("{server}: waiting for a new epoch to open")
                    }
                    LossKind::NewServer | LossKind::Flush => tracing::warn!(
                        "{server}: the server may have lost data, so new locks wait for up to 4 s \
                         while holders reclaim theirs"
                    ),
                }
                (self.listener)(ConnectionEvent::DataLost(loss));
            }
            Notice::Opened => (self.on_opened)(),
            Notice::Unguarded => UNGUARDED.call_once(|| {
                tracing::warn!(
                    "{server}: a script cannot read a key of another slot, so a flush can admit a \
                     second holder (do not flush this server while it has locks)"
                );
            }),
        }
    }
}
