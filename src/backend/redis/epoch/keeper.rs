//! Keeps a [`Gate`] informed of its server's epoch, and makes requests wait at it.
//!
//! This file imports only `protocol` and the gate, because the simulation includes it by path.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::gate::{Access, Epoch, Gate, Pass, Question, Status, Step};
use crate::protocol::{BackendError, DataLoss, Result, codec};

/// How often an open epoch is confirmed. That keeps its key from expiring.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a request waits for the first reply about the epoch, and then for the gate to open.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSED_TIMEOUT: Duration = Duration::from_millis(250);

/// What tells a server from its predecessors.
#[derive(Clone)]
pub struct Identity {
    pub name: String,
    /// The name is the same after a restart. Only the loss of its scripts then shows one.
    pub is_hidden: bool,
    /// It is on this machine and was not promoted, so its predecessor's sockets have closed.
    pub is_local: bool,
    /// The previous socket has broken, and the server has lost its scripts since. If its name is the
    /// same, a proxy has faked that.
    pub has_restarted: bool,
}

/// One socket, as the keeper uses it. No request has a timeout.
pub trait Server: Sync {
    fn identity(&self) -> &Identity;

    /// The client's own channel, and that of all clients.
    fn channels(&self) -> [&str; 2];

    /// Calls the epoch script on this server's key.
    fn call(&self, arguments: &[&str]) -> impl Future<Output = Result<Answer>> + Send;

    fn has_script(&self, source: &str) -> impl Future<Output = bool> + Send;

    fn load_script(&self, source: &str) -> impl Future<Output = ()> + Send;

    fn report(&self, notice: Notice);
}

pub struct Answer {
    pub key: Arc<str>,
    pub lines: Vec<String>,
}

pub enum Notice {
    DataLost(DataLoss),
    Opened,
    /// The lock script cannot notice a flush. [`Opened`](Self::Opened) follows.
    Unguarded,
}

/// What to begin if the epoch's key is missing. See `lua/epoch.v1.lua`.
#[derive(Clone, Copy, PartialEq)]
enum Begin {
    Nothing,
    Brief,
    Full,
    Anew,
    Again,
}

/// The gate of one connection, through all its sockets.
#[derive(Default)]
pub struct Keeper {
    gate: RwLock<Gate>,
    /// Wakes requests in the order in which they came. A `watch` channel would shuffle them.
    changed: Notify,
    check_requested: Notify,
}

impl Keeper {
    /// Returns the keeper for the cluster node that has replaced this one.
    pub fn successor(&self) -> Self {
        let successor = Self::default();
        successor.update(|gate| *gate = self.gate().clone());
        successor.on_disconnected();
        successor
    }

    pub fn gate(&self) -> RwLockReadGuard<'_, Gate> {
        self.gate.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes once the first question on this socket has a reply or an error.
    pub async fn until_answered(&self) {
        self.wait_for(|gate| gate.is_open() || gate.is_closed() || gate.has_failure())
            .await;
    }

    pub async fn until_open(&self) {
        self.wait_for(Gate::is_open).await;
    }

    /// Asks the server about its epoch now, as after an announcement.
    pub fn check(&self) {
        self.check_requested.notify_one();
    }

    pub fn pin_keys(&self) {
        self.update(Gate::pin_keys);
    }

    /// Must follow the end of each [`run`](Self::run).
    pub fn on_disconnected(&self) {
        self.update(Gate::on_disconnected);
    }

    /// Must follow each reply `closed` of the lock script.
    pub fn on_refused(&self, pass: &Pass) {
        self.update(|gate| gate.on_refused(pass, Instant::now()));
        self.check();
    }

    /// Admits a request that was made at this count of [`Gate::recoveries`], without waiting.
    ///
    /// An older one has to be repeated. It may be the release of a hold that has ended too early to be
    /// reclaimed, whose caller would take the reply for a loss.
    pub fn try_admit(&self, access: Access, recoveries: u64) -> Option<Pass> {
        let gate = self.gate();
        gate.pass(access)
            .filter(|_| access == Access::Holder || gate.recoveries() == recoveries)
    }

    /// Like [`try_admit`](Self::try_admit), and waits for a while. A request that has waited at a closed
    /// gate always fails, so that its caller measures the lease and the round trip from a new one.
    pub async fn admit(&self, access: Access, recoveries: u64) -> Result<Pass> {
        let is_known = |gate: &Gate| gate.is_open() || gate.is_closed();
        let _ = timeout(FIRST_REPLY_TIMEOUT, self.wait_for(is_known)).await;
        if let Some(pass) = self.try_admit(access, recoveries) {
            return Ok(pass);
        }
        let has_moved = |gate: &Gate| !gate.is_closed() || gate.pass(access).is_some();
        let _ = timeout(CLOSED_TIMEOUT, self.wait_for(has_moved)).await;
        Err(self.gate().error(Instant::now()))
    }

    /// Follows the epochs of one socket. It returns only if the server refuses the epoch script.
    pub async fn run(&self, server: &impl Server) -> BackendError {
        let (mut is_first, mut recovery) = (true, None);
        loop {
            let pause = match self.learn_status(server, is_first).await {
                Ok(status) => match self.update(|gate| gate.on_status(status, Instant::now())) {
                    Step::Recover(kind) => {
                        let (loss, recovered) = DataLoss::new(kind);
                        recovery = Some(recovered);
                        server.report(Notice::DataLost(loss));
                        CHECK_INTERVAL
                    }
                    Step::Wait(pause) => pause,
                    step @ (Step::Open | Step::OpenUnguarded) => {
                        if step == Step::OpenUnguarded {
                            server.report(Notice::Unguarded);
                        }
                        server.report(Notice::Opened);
                        CHECK_INTERVAL
                    }
                    Step::Nothing => CHECK_INTERVAL,
                },
                Err(error @ BackendError::Permanent(_)) => return error,
                Err(error) => {
                    self.update(|gate| gate.on_failure(error));
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            is_first = false;
            tokio::select! {
                biased;
                Some(_) = OptionFuture::from(recovery.as_mut()) => {
                    recovery = None;
                    self.update(Gate::on_recovered);
                }
                () = self.check_requested.notified() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Begins an epoch if the server has none. `is_first` is whether the socket is new.
    async fn learn_status(&self, server: &impl Server, is_first: bool) -> Result<Status> {
        let identity = server.identity();
        let has_waited = format!("return 1 -- lockwright has waited for {}", identity.name);
        let mut begin = Begin::Nothing;
        // Since Redis 7, neither a snapshot nor a replica has the scripts. Each namespace needs its own
        // marker, because it is loaded when the wait begins: its client may not stay until the end.
        let has_begun = format!("return 1 -- lockwright has begun {}", server.channels()[1]);
        let needs_marker = identity.is_hidden && is_first && !server.has_script(&has_begun).await;
        if needs_marker && !server.has_script(&has_waited).await {
            begin = Begin::Anew;
        } else if identity.has_restarted && is_first {
            begin = Begin::Again;
        }
        loop {
            let Answer { key, lines } = self.ask(server, begin).await?;
            if self.has_served_full_wait(&lines) {
                server.load_script(&has_waited).await;
            }
            if lines == ["missing"] {
                self.update(|gate| gate.on_missing(Instant::now()));
                begin = match identity.is_local || server.has_script(&has_waited).await {
                    true => Begin::Brief,
                    false => Begin::Full,
                };
                continue;
            }
            if needs_marker {
                server.load_script(&has_begun).await;
            }
            return parse_status(key, &lines)
                .ok_or_else(|| codec::unexpected_reply(&lines.join(" ")));
        }
    }

    fn has_served_full_wait(&self, reply: &[String]) -> bool {
        match reply.first().map(String::as_str) {
            Some("settled") => true,
            // The server never replies `settled` if each epoch is flushed within its wait.
            Some("missing" | "closed") => self.gate().has_been_closed_for_full_wait(Instant::now()),
            _ => false,
        }
    }

    async fn ask(&self, server: &impl Server, begin: Begin) -> Result<Answer> {
        let Question {
            earlier,
            recovered,
            must_pin,
        } = self.update(Gate::ask);
        let [earlier, recovered] =
            [earlier, recovered].map(|began| began.map(|it| it.to_string()).unwrap_or_default());
        let begin = match begin {
            Begin::Nothing => "",
            Begin::Brief => "brief",
            Begin::Full => "full",
            Begin::Anew => "anew",
            Begin::Again => "again",
        };
        let [own_channel, channel] = server.channels();
        let pin = if must_pin { "pin" } else { "" };
        server.call(&[begin, &earlier, &recovered, own_channel, channel, pin]).await
    }

    fn update<T>(&self, change: impl FnOnce(&mut Gate) -> T) -> T {
        let output = change(&mut self.gate.write().unwrap_or_else(PoisonError::into_inner));
        self.changed.notify_waiters();
        output
    }

    async fn wait_for(&self, condition: impl Fn(&Gate) -> bool) {
        loop {
            // Created before the check, so that no change is missed.
            let changed = self.changed.notified();
            if condition(&self.gate()) {
                return;
            }
            changed.await;
        }
    }
}

fn parse_status(key: Arc<str>, lines: &[String]) -> Option<Status> {
    let [state, began, wait, pause] = lines else {
        return None;
    };
    let (began, pause) = (
        began.parse().ok()?,
        Duration::from_millis(pause.parse().ok()?),
    );
    Some(Status {
        epoch: Epoch { key, began },
        has_full_wait: wait == "full",
        closed_for: (state == "closed").then_some(pause),
    })
}
