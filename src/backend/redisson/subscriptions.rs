//! Tracks which of this client's tickets wait on which channels, and on which server.
//!
//! Commands that unsubscribe are sent under the mutex. Otherwise they could cancel the subscription
//! of a new waiter on the same channel.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::mpsc::UnboundedSender;

use super::keys::WaiterChannels;
use crate::backend::redis::cluster::sharded::{self, Confirmation};
use crate::backend::redis::connection::Connection;
use crate::backend::redis::keys::hash_slot;
use crate::protocol::{Event, Request};
use crate::runtime;
use crate::sync::MutexExt;
use crate::url::Topology;

pub struct Subscriptions {
    is_cluster: bool,
    by_slot: Mutex<HashMap<u16, Slot>>,
    events: UnboundedSender<Event>,
}

/// The subscriptions of one cluster slot, which move together. A single server has one slot.
struct Slot {
    /// Weak, so that the connection to a former primary can close.
    node: Weak<Connection>,
    /// The node's [generation](Connection::generation) when the subscriptions were made.
    generation: u64,
    channels: HashMap<String, Channel>,
}

#[derive(Default)]
struct Channel {
    waiters: Vec<Waiter>,
    /// Whether the waiters also subscribe to the shard channel of this name.
    is_sharded: bool,
    /// Only on a private channel: the last subscription to its waiter's shard channels.
    confirmation: Option<Confirmation>,
}

struct Waiter {
    lock: Arc<str>,
    ticket: Arc<str>,
    woken: Arc<Notify>,
}

impl Subscriptions {
    pub fn new(topology: Topology, events: UnboundedSender<Event>) -> Self {
        Self {
            is_cluster: topology == Topology::Cluster,
            by_slot: Mutex::default(),
            events,
        }
    }

    /// Returns whether the waiter is subscribed on `primary`.
    pub fn contains(&self, primary: &Arc<Connection>, channels: &WaiterChannels) -> bool {
        let number = self.slot_of(&channels.private);
        let mut by_slot = self.by_slot.lock_unpoisoned();
        self.discard_if_stale(&mut by_slot, number, primary);
        by_slot
            .get(&number)
            .is_some_and(|slot| slot.channels.contains_key(&channels.private))
    }

    /// Records a waiter that is about to subscribe on `primary`.
    pub fn add(&self, primary: &Arc<Connection>, request: &Request, channels: &WaiterChannels) {
        let number = self.slot_of(&channels.private);
        let mut by_slot = self.by_slot.lock_unpoisoned();
        self.discard_if_stale(&mut by_slot, number, primary);
        let slot = by_slot.entry(number).or_insert_with(|| Slot {
            node: Arc::downgrade(primary),
            generation: primary.generation(),
            channels: HashMap::new(),
        });
        let woken = Arc::<Notify>::default();
        for name in channels.iter() {
            let channel = slot.channels.entry(name.to_owned()).or_default();
            channel.is_sharded |=
                self.is_cluster && channels.published_by_java().iter().any(|it| it == name);
            channel.waiters.push(Waiter {
                lock: request.lock.clone(),
                ticket: request.ticket.clone(),
                woken: woken.clone(),
            });
        }
    }

    /// Removes a waiter, and unsubscribes from the channels that no other one needs.
    pub fn remove(&self, request: &Request, channels: &WaiterChannels) {
        let number = self.slot_of(&channels.private);
        let mut by_slot = self.by_slot.lock_unpoisoned();
        let Some(slot) = by_slot.get_mut(&number) else {
            return;
        };
        let mut unused = Vec::new();
        for name in channels.iter() {
            let Some(channel) = slot.channels.get_mut(name) else {
                continue;
            };
            channel.waiters.retain(|it| it.ticket != request.ticket);
            if channel.waiters.is_empty() {
                if channel.is_sharded {
                    slot.unsubscribe_sharded(name);
                }
                slot.channels.remove(name);
                unused.push(name.to_owned());
            }
        }
        slot.unsubscribe(unused);
        if slot.channels.is_empty() {
            by_slot.remove(&number);
        }
    }

    /// Returns the waiter's last subscription to its shard channels.
    pub fn sharded(&self, channels: &WaiterChannels) -> Option<Confirmation> {
        self.with_channel(&channels.private, |channel| channel.confirmation)?
    }

    pub fn confirm_sharded(&self, channels: &WaiterChannels, confirmation: Confirmation) {
        self.with_channel(&channels.private, |channel| {
            channel.confirmation = Some(confirmation);
        });
    }

    /// Returns a future that completes at the waiter's next message.
    pub fn next_wakeup(&self, channels: &WaiterChannels) -> Option<OwnedNotified> {
        self.with_channel(&channels.private, |channel| {
            Some(channel.waiters.first()?.woken.clone().notified_owned())
        })?
    }

    /// Makes the waiters on a channel repeat their requests.
    pub fn wake(&self, name: &str) {
        self.with_channel(name, |channel| self.wake_waiters(channel));
    }

    fn wake_waiters(&self, channel: &Channel) {
        for waiter in &channel.waiters {
            let _ = self.events.send(Event::Recheck {
                lock: waiter.lock.clone(),
                ticket: waiter.ticket.clone(),
            });
            waiter.woken.notify_waiters();
        }
    }

    fn with_channel<T>(&self, name: &str, visit: impl FnOnce(&mut Channel) -> T) -> Option<T> {
        let mut by_slot = self.by_slot.lock_unpoisoned();
        let slot = by_slot.get_mut(&self.slot_of(name))?;
        slot.channels.get_mut(name).map(visit)
    }

    fn slot_of(&self, channel: &str) -> u16 {
        if self.is_cluster {
            hash_slot(channel)
        } else {
            0
        }
    }

    /// Forgets a slot's subscriptions after a disconnect, or if it has a new primary.
    fn discard_if_stale(
        &self,
        by_slot: &mut HashMap<u16, Slot>,
        number: u16,
        primary: &Arc<Connection>,
    ) {
        let Some(slot) = by_slot.get(&number) else {
            return;
        };
        if slot.node.as_ptr() != Arc::as_ptr(primary) {
            // The server has already ended the sharded subscriptions.
            slot.unsubscribe(slot.channels.keys().cloned().collect());
            // Only the oldest waiter rechecks. The new primary takes the others for crashed until
            // they subscribe there.
            slot.channels.values().for_each(|it| self.wake_waiters(it));
        } else if slot.generation == primary.generation() {
            return;
        }
        by_slot.remove(&number);
    }
}

impl Slot {
    fn unsubscribe(&self, channels: Vec<String>) {
        if let Some(node) = self.node.upgrade()
            && node.generation() == self.generation
            && !channels.is_empty()
        {
            runtime::send_now(async move {
                let mut command = vec!["UNSUBSCRIBE"];
                command.extend(channels.iter().map(String::as_str));
                let _ = node.send(&command).await;
            });
        }
    }

    fn unsubscribe_sharded(&self, channel: &str) {
        if let Some(node) = self.node.upgrade() {
            sharded::unsubscribe(&node, channel);
        }
    }
}
