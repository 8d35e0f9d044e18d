//! What the main connection does about a loss of data, for as long as its socket lasts: it follows
//! the [epoch](crate::backend::redis::epoch) and the [eviction](crate::backend::redis::eviction) policy.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::sleep;

use super::node::Node;
use super::supervisor::Supervisor;
use super::sweep::Sweep;
use super::{ConnectionEvent, Socket};
use crate::backend::redis::epoch::keeper::Identity;
use crate::backend::redis::eviction::{INFO_MEMORY, Policy, PolicyWatch};
use crate::protocol::BackendError;

const POLICY_CHECK_INTERVAL: Duration = Duration::from_secs(15);

impl Supervisor {
    /// Returns `None` on a connection without a gate.
    pub fn node<'a>(&'a self, socket: &'a Socket, identity: Identity) -> Option<Node<'a>> {
        Some(Node {
            raw: &socket.raw,
            config: &socket.config,
            epochs: socket.config.epochs.as_deref()?,
            identity,
            own_channel: self.channel.as_deref()?,
            listener: &self.listener,
            on_opened: Box::new(|| self.on_ready(socket)),
            health_check_requested: &self.health_check_requested,
            preferred_key: Default::default(),
        })
    }

    /// Returns if the server refuses the epoch script.
    pub async fn follow_epochs(&self, node: Option<&Node<'_>>) -> BackendError {
        match self.keeper.as_deref().zip(node) {
            Some((keeper, node)) => keeper.run(node).boxed().await,
            None => pending().await,
        }
    }

    /// Must precede the socket's first request. Returns whether the policy has changed.
    pub fn apply_policy(&self, socket: &Socket, watch: &mut PolicyWatch, policy: Policy) -> bool {
        let has_changed = watch.update(policy, &socket.config.address);
        if let Some(keeper) = self.keeper.as_ref().filter(|_| socket.config.eviction.pins_keys()) {
            keeper.pin_keys();
        }
        has_changed
    }

    pub async fn follow_policy(&self, socket: &Socket, mut watch: PolicyWatch) -> Infallible {
        if self.channel.is_none() {
            return pending().await;
        }
        let check = async {
            loop {
                sleep(POLICY_CHECK_INTERVAL).await;
                // A server that has denied the command keeps its policy hidden.
                if socket.is_in_use.swap(false, Relaxed)
                    && let Ok(info) = socket.raw.send(INFO_MEMORY).await
                    && self.apply_policy(socket, &mut watch, Policy::parse(&info.concat()))
                {
                    // The client then renews its holds, which pins them or marks them as contended.
                    (self.listener)(ConnectionEvent::Connected);
                }
            }
        };
        tokio::select! {
            never = check => never,
            never = self.sweep(socket).boxed() => never,
        }
    }

    async fn sweep(&self, socket: &Socket) -> Infallible {
        let Some((keeper, epochs)) = self.keeper.as_deref().zip(socket.config.epochs.as_deref())
        else {
            return pending().await;
        };
        while !socket.config.eviction.pins_keys() {
            sleep(POLICY_CHECK_INTERVAL).await;
        }
        let (raw, keys) = (&*socket.raw, &epochs.keys);
        Sweep { raw, keeper, keys }.run().await
    }
}
