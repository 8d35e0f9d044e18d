//! Keeps the messages of contended locks within their shard.
//!
//! A cluster sends a `PUBLISH` to every node, so the script first tries a shard channel of the lock
//! and the client. A message that arrives by broadcast thus shows that this client has no such
//! subscription, whether it never had one or lost it in a migration, failover or disconnect. It then
//! subscribes, and stays subscribed while messages keep coming.
//!
//! It subscribes at most once per [`RESUBSCRIBE_INTERVAL`] and lock, and unsubscribes after
//! [`IDLE_TIMEOUT`] without a message.
//!
//! No request waits for any of this, and the broadcast covers every failure to subscribe.

use std::collections::HashMap;
use std::slice;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::cluster::sharded;
use super::keys::Keys;
use super::router::Router;
use crate::protocol::Result;
use crate::sync::MutexExt;

/// Further locks use the broadcast until a subscription has become idle.
const MAX_SUBSCRIPTIONS: usize = 1024;
/// How long a subscription outlasts its last message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);
/// Some messages are broadcast in spite of a subscription, such as those of a client whose ACL denies `SPUBLISH`.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(1);

/// How a message has reached the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Broadcast,
    Sharded,
}

/// The locks for which this client has recently received a message.
pub struct ContendedLocks {
    by_name: Mutex<HashMap<Arc<str>, Activity>>,
    to_subscribe: UnboundedSender<Arc<str>>,
}

struct Activity {
    subscribed_at: Instant,
    last_message_at: Instant,
}

/// The task that sends the commands for [`ContendedLocks`].
pub struct Subscriber {
    pub locks: Arc<ContendedLocks>,
    requests: UnboundedReceiver<Arc<str>>,
}

impl ContendedLocks {
    pub fn on_message(&self, lock: &Arc<str>, delivery: Delivery) {
        if self.to_subscribe.is_closed() {
            return;
        }
        let now = Instant::now();
        let mut by_name = self.by_name.lock_unpoisoned();
        let is_full = by_name.len() >= MAX_SUBSCRIPTIONS;
        match by_name.get_mut(lock) {
            Some(activity) => {
                activity.last_message_at = now;
                if delivery == Delivery::Sharded
                    || now < activity.subscribed_at + RESUBSCRIBE_INTERVAL
                {
                    return;
                }
                activity.subscribed_at = now;
            }
            None if is_full => return,
            None => {
                let activity = Activity {
                    subscribed_at: now,
                    last_message_at: now,
                };
                by_name.insert(lock.clone(), activity);
            }
        }
        let _ = self.to_subscribe.send(lock.clone());
    }

    /// The server may not know that the former connection is dead, and would go on sending to it
    /// instead of broadcasting.
    pub fn on_reconnected(&self) {
        for lock in self.by_name.lock_unpoisoned().keys() {
            let _ = self.to_subscribe.send(lock.clone());
        }
    }

    fn take_idle(&self) -> Vec<Arc<str>> {
        let mut by_name = self.by_name.lock_unpoisoned();
        let idle = by_name.extract_if(|_, it| it.last_message_at.elapsed() >= IDLE_TIMEOUT);
        idle.map(|(lock, _)| lock).collect()
    }
}

impl Subscriber {
    pub fn new() -> Self {
        let (to_subscribe, requests) = unbounded_channel();
        let locks = Arc::new(ContendedLocks {
            by_name: Mutex::default(),
            to_subscribe,
        });
        Self { locks, requests }
    }

    /// Returns only if the ACL denies shard channels.
    pub async fn run(mut self, router: Arc<Router>, keys: Keys, client_id: String) {
        let channel_of = |lock: &str| keys.shard_channel(lock, &client_id);
        let mut in_flight = FuturesUnordered::new();
        let mut sweeps = interval(SWEEP_INTERVAL);
        sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let denial = loop {
            tokio::select! {
                Some(lock) = self.requests.recv() => {
                    in_flight.push(subscribe(&router, channel_of(&lock)));
                }
                Some(result) = in_flight.next() => {
                    if let Err(denial) = result {
                        break denial;
                    }
                }
                _ = sweeps.tick() => {
                    for channel in self.locks.take_idle().iter().map(|lock| channel_of(lock)) {
                        if let Ok(node) = router.connection_for(&channel) {
                            sharded::unsubscribe(&node, &channel);
                        }
                    }
                }
            }
        };
        tracing::debug!(
            failure = %denial,
            "cannot use shard channels, so messages are broadcast"
        );
        router.nodes().iter().for_each(|node| node.close_sharded());
    }
}

async fn subscribe(router: &Router, channel: String) -> Result<()> {
    if let Ok(node) = router.connection_for(&channel) {
        sharded::subscribe(&node, slice::from_ref(&channel), None).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn requested(subscriber: &mut Subscriber) -> usize {
        std::iter::from_fn(|| subscriber.requests.try_recv().ok()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_broadcast_renews_a_subscription() {
        let mut subscriber = Subscriber::new();
        for (delivery, expected) in [
            (Delivery::Broadcast, 1),
            (Delivery::Sharded, 0),
            (Delivery::Broadcast, 1),
        ] {
            for _ in 0..10 {
                subscriber.locks.on_message(&"a".into(), delivery);
            }
            assert_eq!(requested(&mut subscriber), expected);
            advance(RESUBSCRIBE_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reconnect_renews_every_subscription() {
        let mut subscriber = Subscriber::new();
        for lock in ["a", "b"] {
            subscriber.locks.on_message(&lock.into(), Delivery::Broadcast);
        }
        assert_eq!(requested(&mut subscriber), 2);
        subscriber.locks.on_reconnected();
        assert_eq!(requested(&mut subscriber), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_locks_make_room_for_others() {
        let mut subscriber = Subscriber::new();
        let locks = subscriber.locks.clone();
        for number in 0..2 * MAX_SUBSCRIPTIONS {
            locks.on_message(&number.to_string().into(), Delivery::Broadcast);
        }
        assert_eq!(requested(&mut subscriber), MAX_SUBSCRIPTIONS);

        advance(IDLE_TIMEOUT / 2).await;
        locks.on_message(&"0".into(), Delivery::Sharded);
        advance(IDLE_TIMEOUT / 2).await;
        assert_eq!(locks.take_idle().len(), MAX_SUBSCRIPTIONS - 1);
        locks.on_message(&"new".into(), Delivery::Broadcast);
        assert_eq!(requested(&mut subscriber), 1);
    }
}
