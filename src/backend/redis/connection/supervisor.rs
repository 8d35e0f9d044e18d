//! The task that connects, checks the server's health, and reconnects.
//!
//! A health check runs at least every [`HEALTH_CHECK_INTERVAL`]. It notices a demotion, and
//! keeps proxies from closing an idle connection. A full Redis 8.8 refuses `SUBSCRIBE`, so the
//! client then connects without notifications, and tries again every [`RESUBSCRIBE_INTERVAL`].

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cluster_state;
use super::handshake::{self, Established, Loading};
use super::health::{FAILING_OVER, Health, HealthCheck};
use super::identity;
use super::reauthenticate::keep_authenticated;
use super::redial::Redial;
use super::{ConnectionEvent, Listener, Socket, State};
use crate::backend::history::ConnectionHistory;
use crate::backend::redis::config::{Discovery, RESPONSE_TIMEOUT, ServerConfig};
use crate::backend::redis::driver::{CONNECT_TIMEOUT, Message, Subscription};
use crate::backend::redis::epoch::keeper::Keeper;
use crate::backend::redis::error::{CLUSTER_DOWN, SLOT_NOT_SERVED};
use crate::backend::redis::eviction::PolicyWatch;
use crate::backend::redis::lineage::{Lineage, Replication};
use crate::backend::redis::primary::detector::Detector;
use crate::backend::redis::raw::RawConnection;
use crate::backend::redis::sentinel::Sentinels;
use crate::protocol::{BackendError, LostWrites, Result};
use crate::sync::MutexExt;

/// How often the server's role is checked, unless a check is requested sooner.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// How often to retry a subscription that a full server has refused.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Supervisor {
    pub channel: Option<String>,
    pub listener: Listener,
    pub state: watch::Sender<State>,
    pub generation: Arc<AtomicU64>,
    pub health_check_requested: Arc<Notify>,
    pub history: Arc<ConnectionHistory>,
    pub loading: Mutex<Loading>,
    pub lineage: Arc<Mutex<Lineage>>,
    pub keeper: Option<Arc<Keeper>>,
    pub detector: Option<Arc<Detector>>,
    /// The URL's host name leads to another primary.
    pub is_replaced: Notify,
    pub redial: Arc<Redial>,
    /// Whether the server is a cluster node that has refused all keys, and not recovered since.
    pub is_cluster_down: AtomicBool,
    pub has_refused_slot: Arc<AtomicBool>,
}

impl Supervisor {
    pub async fn run(self, config: ServerConfig) {
        let sentinels = match &config.discovery {
            Discovery::Sentinel(sentinels) => Some(Sentinels::new(sentinels.clone())),
            Discovery::Direct | Discovery::Cluster { .. } => None,
        };
        let sentinels = sentinels.as_ref();
        tokio::select! {
            // A report that has arrived must count before the next server is chosen.
            biased;
            Some(never) = OptionFuture::from(sentinels.map(Sentinels::follow_all)) => match never {},
            () = self.keep_connected(sentinels, &config) => {}
            never = self.keep_confirmed(&config, sentinels) => match never {},
        }
    }

    async fn keep_connected(&self, sentinels: Option<&Sentinels>, config: &ServerConfig) {
        let mut backoff = config.policy.backoff();
        loop {
            let started_at = Instant::now();
            let error = match sentinels {
                Some(sentinels) => self.serve_primary(sentinels, config).boxed().await,
                None => self.serve(config).boxed().await.at(&config.address),
            };
            self.publish_failure(error.clone());
            self.keeper.iter().for_each(|keeper| keeper.on_disconnected());
            // The backoff protects the server from rapid attempts, and a long one was not rapid.
            if started_at.elapsed() > RESPONSE_TIMEOUT {
                backoff.reset();
            }
            let _ = timeout(self.redial.max_pause(config, &error), backoff.wait()).await;
        }
    }

    /// Like `serve`, for the primary that the Sentinels report. Also returns on a failover.
    async fn serve_primary(&self, sentinels: &Sentinels, config: &ServerConfig) -> BackendError {
        let primary = match sentinels.find_primary().await {
            Ok(primary) => primary,
            Err(error) => return sentinels.explain(error),
        };
        let config = config.with_address(primary);
        let is_connected = || self.state.borrow().is_ok();
        tokio::select! {
            error = self.serve(&config).boxed() => sentinels.explain(error.at(&config.address)),
            () = sentinels.wait_for_failover(&config.address, is_connected) => {
                BackendError::transient(FAILING_OVER)
            }
        }
    }

    /// Connects, delivers messages until the socket becomes unusable, and returns the reason.
    async fn serve(&self, config: &ServerConfig) -> BackendError {
        let loading = *self.loading.lock_unpoisoned();
        let started_at = Instant::now();
        let handshake =
            handshake::establish(config, &self.redial, self.channel.as_deref(), loading).boxed();
        let mut established = match timeout(2 * CONNECT_TIMEOUT, handshake).await {
            Ok(Ok(established)) => established,
            Ok(Err(error)) => {
                if let Some(detector) = self.detector.as_ref().filter(|_| grants_nothing(&error)) {
                    detector.on_refused(&config.address.to_string());
                }
                return error;
            }
            Err(_) => return BackendError::transient("connection timed out"),
        };
        if !self.history.has_connected()
            && let Err(refusal) =
                config.eviction.admit(&established.eviction_policy, config.protection())
        {
            return refusal;
        }
        // Before the socket is published, so that its first write is remembered. A cluster node that is
        // down may have been cut off, which its replicas show.
        if let Some(lost) = self.record_handshake(config, &established, started_at) {
            (self.listener)(ConnectionEvent::PrimaryChanged(lost));
        }
        if self.is_cluster_down.load(SeqCst) {
            let (raw, subscription) = (&established.connection, &mut established.subscription);
            let recovery = tokio::select! {
                recovery = self.wait_until_cluster_is_up(raw, config) => recovery,
                // Waiters recheck after a reconnect, so they need none of these messages.
                error = receive(subscription, drop) => Err(error),
            };
            if let Err(error) = recovery {
                return error;
            }
        }

        let socket = Socket {
            raw: Arc::new(established.connection),
            config: config.clone(),
            runtime: Handle::current(),
            bulk: OnceLock::new(),
            sharded: Mutex::default(),
            has_shard_channels: established.has_shard_channels,
            is_subscribed: !established.is_subscription_pending,
            is_in_use: AtomicBool::new(false),
            listener: self.listener_behind_gate(),
        };
        let socket = Arc::new(socket);
        let mut identity = identity::of(
            &config.address,
            established.run_id.as_deref(),
            &established.replication,
        );
        identity.has_restarted = established.has_lost_scripts && self.history.has_connected();
        let node = self.node(&socket, identity);
        let mut policy = PolicyWatch::new(config.eviction.clone(), config.protection());
        if self.channel.is_some() {
            self.apply_policy(&socket, &mut policy, established.eviction_policy);
        }
        // An auxiliary connection would repeat the reports of the main one.
        let lineage = self.channel.is_some().then_some(&*self.lineage);
        let check = HealthCheck {
            socket: &socket,
            lineage: lineage.filter(|_| established.replication != Replication::Hidden),
            detector: self.detector.as_deref(),
        };
        self.publish_socket(&socket);
        let deliver = |message: Message| match self.keeper.as_ref().zip(node.as_ref()) {
            Some((keeper, node)) if message.channel == node.epochs.channel => {
                node.on_announced(&message.payload);
                keeper.check();
            }
            _ => (socket.listener)(ConnectionEvent::Message(message)),
        };
        let error = tokio::select! {
            error = receive(&mut established.subscription, deliver) => error,
            error = self.monitor_health(&socket, check) => error,
            () = self.is_replaced.notified() => BackendError::transient(FAILING_OVER),
            error = self.follow_epochs(node.as_ref()) => error,
            never = self.follow_policy(&socket, policy) => match never {},
            never = keep_authenticated(&socket.raw, config) => match never {},
            () = self.wait_until_subscribable(config), if established.is_subscription_pending => {
                BackendError::transient("reconnecting to subscribe")
            }
        };
        *self.loading.lock_unpoisoned() = if socket.raw.has_missed_script() {
            Loading::Always
        } else {
            Loading::IfMissing
        };
        let refusal = socket.raw.refusal().or(established.subscription.refusal());
        self.is_cluster_down.store(refusal == Some(CLUSTER_DOWN), SeqCst);
        self.has_refused_slot.fetch_or(refusal == Some(SLOT_NOT_SERVED), SeqCst);
        refusal.map_or(error, BackendError::transient)
    }

    /// Informs the lineage and the detector. `started_at` precedes the lookup of the host name.
    fn record_handshake(
        &self,
        config: &ServerConfig,
        established: &Established,
        started_at: Instant,
    ) -> Option<LostWrites> {
        // An auxiliary connection would repeat the reports of the main one.
        self.channel.as_ref()?;
        let Established {
            replication,
            asked_at,
            connection,
            ..
        } = established;
        let mut lineage = self.lineage.lock_unpoisoned();
        let lost = lineage.on_connected(&config.address.to_string(), replication, *asked_at);
        // A cluster's seed can be a replica.
        if let Some(detector) =
            self.detector.as_ref().filter(|_| *replication != Replication::Replica)
        {
            let is_named = matches!(config.discovery, Discovery::Direct);
            detector.on_connected(
                lineage.report(replication),
                *asked_at,
                connection.round_trip_time(),
            );
            if is_named {
                detector.on_confirmed(started_at);
            }
        }
        lost
    }

    /// Keeps requests away from a node that would refuse them, and gives callers its reason.
    async fn wait_until_cluster_is_up(
        &self,
        raw: &RawConnection,
        config: &ServerConfig,
    ) -> Result<()> {
        // The ACL allows the channel's name as a key. Other connections close with the main one.
        let Some(key) = &self.channel else {
            return Ok(());
        };
        let mut backoff = config.policy.backoff();
        loop {
            match raw.while_responsive(pin!(cluster_state::is_down(raw, key))).await {
                Some(Ok(true)) => {}
                Some(Err(error @ BackendError::Transient(_))) => return Err(error),
                // If the server refuses the question, the next request has to find out.
                Some(_) => return Ok(()),
                None => return Err(BackendError::transient("request timed out")),
            }
            self.publish_failure(BackendError::transient(CLUSTER_DOWN).at(&config.address));
            backoff.wait().await;
        }
    }

    /// Returns once a full server accepts the subscription. Each attempt has its own socket, because
    /// a refused subscription can make a socket unusable.
    async fn wait_until_subscribable(&self, config: &ServerConfig) {
        tracing::warn!(
            "{}: the server is out of memory and refuses SUBSCRIBE, so notifications are \
             suspended (raise maxmemory or delete data)",
            config.address
        );
        let channel = self.channel.as_deref();
        loop {
            sleep(RESUBSCRIBE_INTERVAL).await;
            let attempt = RawConnection::connect(config, channel.as_slice());
            if let Ok(Ok(_)) = timeout(2 * CONNECT_TIMEOUT, attempt).await {
                return;
            }
        }
    }

    /// Returns when the server stops replying, or is no longer the primary.
    async fn monitor_health(
        &self,
        socket: &Arc<Socket>,
        mut check: HealthCheck<'_>,
    ) -> BackendError {
        let Socket { raw, config, .. } = &**socket;
        let initial_round_trip = raw.round_trip_time();
        config.policy.observe_round_trip(initial_round_trip);
        loop {
            let _ = timeout(
                HEALTH_CHECK_INTERVAL,
                self.health_check_requested.notified(),
            )
            .await;
            let sent_at = Instant::now();
            let mut request = pin!(check.run());
            let Some(health) = raw.while_responsive(request.as_mut()).await else {
                // Reported before the socket is given up, because another server may already have
                // replaced this one and be granting our locks to others.
                let timed_out = BackendError::transient("request timed out");
                self.publish_failure(timed_out.clone().at(&config.address));
                raw.endpoint.avoid();
                if !is_only_slow(config, &self.redial, request, sent_at).await {
                    return timed_out;
                }
                config.policy.observe_round_trip(sent_at.elapsed());
                raw.set_round_trip_time(
                    sent_at.elapsed().min(config.policy.response_timeout() / 2),
                );
                // The socket stays in use, but the listener has seen a disconnect. It assumes that
                // its subscriptions are gone, as on a new socket, so they must be.
                raw.reset_subscriptions();
                socket.sharded.lock_unpoisoned().take();
                if raw.has_shard_subscriptions() {
                    // They cannot be cancelled in one command, so start over.
                    return timed_out;
                }
                self.publish_socket(socket);
                self.health_check_requested.notify_one();
                continue;
            };
            config.policy.observe_round_trip(sent_at.elapsed());
            // The allowance for a slow server ends when it recovers.
            let round_trip = sent_at.elapsed().min(raw.round_trip_time());
            raw.set_round_trip_time(round_trip.max(initial_round_trip));
            if let Health::Unsuitable(error) = health {
                return error;
            }
        }
    }

    /// Drops the messages that arrive while the gate is not open. A handoff could have passed a holder
    /// that has yet to return, and every waiter rechecks when the gate opens. Also marks those of a
    /// server that is not confirmed as the primary.
    fn listener_behind_gate(&self) -> Listener {
        let (listener, keeper) = (self.listener.clone(), self.keeper.clone());
        let detector = self.detector.clone();
        Arc::new(move |mut event| {
            if let ConnectionEvent::Message(message) = &mut event {
                if keeper.as_ref().is_some_and(|it| !it.gate().is_open()) {
                    return;
                }
                message.is_unconfirmed |= detector.as_ref().is_some_and(|it| !it.allows_grant());
            }
            listener(event);
        })
    }

    fn publish_socket(&self, socket: &Arc<Socket>) {
        let _ = self.state.send_replace(Ok(socket.clone()));
        // Otherwise the keeper reports the connection, when the gate opens.
        if self.keeper.as_ref().is_none_or(|it| it.gate().is_open()) {
            self.on_ready(socket);
        }
    }

    pub fn on_ready(&self, socket: &Socket) {
        (self.listener)(ConnectionEvent::Connected);
        // An auxiliary connection would repeat the messages of the main one.
        if self.channel.is_some() {
            self.history.record_connection(&socket.config.address);
        }
    }

    fn publish_failure(&self, error: BackendError) {
        self.history.record_failure(&error);
        let was_connected = self.state.borrow().is_ok();
        if was_connected {
            self.generation.fetch_add(1, SeqCst);
            self.redial.on_disconnected();
        }
        let error = self.history.error_for_callers(error);
        let _ = self.state.send_replace(Err(error));
        // Last, so that whoever the event wakes finds the connection down.
        if was_connected {
            (self.listener)(ConnectionEvent::Disconnected);
        }
    }
}

/// Returns whether a failure to connect shows that the server is down or still loading its data.
fn grants_nothing(error: &BackendError) -> bool {
    error.is_connection_refused() || error.to_string().contains("LOADING")
}

/// Passes messages to `deliver` until the connection is lost.
async fn receive(subscription: &mut Subscription, deliver: impl Fn(Message)) -> BackendError {
    while let Some(message) = subscription.next().await {
        deliver(message);
    }
    BackendError::transient("connection lost")
}

/// Tells a slow server from a broken socket: the overdue reply arrives before a new connection is
/// ready.
async fn is_only_slow(
    config: &ServerConfig,
    redial: &Redial,
    overdue_check: impl Future<Output = Health>,
    sent_at: Instant,
) -> bool {
    let reconnect = async {
        let mut backoff = config.policy.backoff();
        let (connection, _) = backoff.retry(|| redial.connect(config, &[])).await;
        connection.endpoint.release();
    };
    tokio::select! {
        biased;
        health = overdue_check => matches!(health, Health::Good),
        () = sleep_until(sent_at + config.policy.response_timeout()) => false,
        () = reconnect => false,
    }
}
