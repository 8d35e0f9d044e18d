//! Turns connection events into protocol events.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use tokio::sync::mpsc::UnboundedSender;

use super::connection::ConnectionEvent;
use super::contended::{ContendedLocks, Delivery};
use super::driver::Message;
use super::eviction::Eviction;
use super::keys::Keys;
use super::token_scale::TokenScale;
use crate::protocol::{Event, TOKENS_PER_GRANT, codec};

pub struct Inbox {
    pub keys: Keys,
    /// The client's own channel. Any other is a shard channel.
    pub channel: String,
    pub token_floor: Arc<AtomicI64>,
    pub token_scale: TokenScale,
    pub replicas: u8,
    pub eviction: Arc<Eviction>,
    /// Only on a cluster.
    pub contended: Option<Arc<ContendedLocks>>,
    pub events: UnboundedSender<Event>,
}

impl Inbox {
    pub fn receive(&self, event: ConnectionEvent) {
        let event = match event {
            ConnectionEvent::Connected => {
                self.contended.iter().for_each(|locks| locks.on_reconnected());
                Event::Reconnected
            }
            ConnectionEvent::PrimaryChanged(lost) => Event::PrimaryChanged(lost),
            ConnectionEvent::Unconfirmed => Event::Unconfirmed,
            ConnectionEvent::Disconnected => {
                // The next server may not know the tokens that were issued from the current floor.
                self.token_floor.fetch_add(TOKENS_PER_GRANT, Relaxed);
                Event::Disconnected
            }
            ConnectionEvent::DataLost(loss) => {
                self.token_floor.fetch_add(TOKENS_PER_GRANT, Relaxed);
                Event::DataLost(loss)
            }
            ConnectionEvent::Message(message) => match self.decode(&message) {
                Some(event) => event,
                None => return,
            },
        };
        let _ = self.events.send(event);
    }

    fn decode(&self, message: &Message) -> Option<Event> {
        let mut event = codec::decode_event(&message.payload, |key| self.keys.lock_name(key))?;
        if let Some(contended) = &self.contended
            && let Event::Granted { lock, .. } | Event::Contended { lock, .. } = &event
        {
            let delivery = if message.channel == self.channel {
                Delivery::Broadcast
            } else {
                Delivery::Sharded
            };
            contended.on_message(lock, delivery);
        }
        if let Event::Granted { grant, .. } = &mut event {
            self.token_floor.fetch_max(grant.token + TOKENS_PER_GRANT, Relaxed);
            grant.token = self.token_scale.apply(grant.token);
            grant.is_contended |= self.eviction.is_exposed();
            if self.replicas > 0 || message.is_unconfirmed {
                // A failover could undo the handoff. The engine repeats its request before it uses a
                // lease this short, and that waits for the replicas or for a confirmation.
                grant.lease /= 3;
            }
        }
        Some(event)
    }
}
