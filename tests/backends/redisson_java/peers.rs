//! A Rust and a Java client on the same servers, and the checks that they share locks.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::select_all;
use lockwright::{Client, Guard, Lock, LockError};
use support::resp::{Connection, Reply};
use support::time::{eventually, with_timeout};
use support::worker::Worker;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::{MILLI, Result};

/// Java retries only when the holder's lease ends, so with this one it depends on messages.
const LEASE: Duration = Duration::from_secs(600);

/// A Rust waiter's first recheck is later than this, and so is the timeout of a subscription.
const BEFORE_RECHECK: Duration = Duration::from_millis(900);

/// The pairs of kinds that exclude each other.
const CONFLICTS: [[&str; 2]; 5] = [
    ["lock", "lock"],
    ["fair", "fair"],
    ["write", "write"],
    ["write", "read"],
    ["read", "write"],
];

pub type Waiter = JoinHandle<std::result::Result<Guard, LockError>>;

pub struct Peers {
    pub client: Client,
    pub java: Worker,
    /// The servers that are running.
    pub ports: Vec<u16>,
}

/// The waiters of a fair lock in order of arrival: in each pair, a Java thread and then a task.
pub struct Queue {
    name: String,
    holder: Guard,
    waiters: Vec<(&'static str, Waiter)>,
}

async fn start_java(addresses: &[String], topology: &str) -> Worker {
    let lease = LEASE.as_millis().to_string();
    let mut java = Worker::java("Redisson", &[&addresses.join(","), &lease, topology]);
    java.wait_for_jvm().await;
    java
}

impl Peers {
    /// `topology` is `sentinel`, or the `ShardedSubscriptionMode` for a cluster.
    pub async fn start(url: &str, topology: &str, ports: Vec<u16>) -> Result<Self> {
        let hosts = url.split('/').nth(2).expect("a host").split(',');
        let addresses: Vec<_> = hosts.map(|host| format!("redis://{host}")).collect();
        let java = start_java(&addresses, topology).await;
        let url = format!("{url}?unavailable_after=60s");
        Ok(Self {
            client: Client::connect(url).lease(LEASE).await?,
            java,
            ports,
        })
    }

    /// Replaces the Java process, which must hold no locks.
    pub async fn restart_java(&mut self, topology: &str) {
        self.java.kill();
        // A promoted replica is last, and knows the current slot map.
        let ports = self.ports.iter().rev();
        let addresses: Vec<_> = ports.map(|it| format!("redis://127.0.0.1:{it}")).collect();
        self.java = start_java(&addresses, topology).await;
    }

    /// Sends `<thread> <verb> <kind> <name>`, and returns the reply.
    pub async fn request(&mut self, command: &str) -> String {
        self.java.send(command);
        let (thread, _) = command.split_once(' ').expect("a thread");
        self.java.wait_for(thread).await
    }

    pub async fn expect(&mut self, command: &str, reply: &str) {
        assert_eq!(self.request(command).await, reply, "{command}");
    }

    /// Returns the Rust counterpart of a kind of Java lock.
    pub fn lock(&self, kind: &str, name: &str) -> Lock {
        match kind {
            "fair" | "non-reentrant-fair" => self.client.fair_lock(name),
            "read" => self.client.rw_lock(name).read(),
            "write" => self.client.rw_lock(name).write(),
            "multi" | "group" => self.client.lock_all(name.split(',')),
            _ => self.client.lock(name),
        }
    }

    /// Returns once the task has queued and subscribed.
    pub async fn rust_waiter(&self, kind: &str, name: &str) -> Waiter {
        let (sender, mut queued) = unbounded_channel();
        let lock = self.lock(kind, name).on_wait(move |_| {
            let _ = sender.send(());
        });
        let waiter = tokio::spawn(lock.lock());
        let position = with_timeout("the Rust waiter", queued.recv()).await;
        position.expect("the lock should be held");
        waiter
    }

    /// Returns the channels for `name` that have a subscriber on any server.
    pub fn channels(&self, name: &str) -> Vec<String> {
        let pattern = format!("redisson_*{name}*");
        let mut channels = Vec::new();
        for &port in &self.ports {
            for subcommand in ["CHANNELS", "SHARDCHANNELS"] {
                match Connection::to(port).call(&["PUBSUB", subcommand, &pattern]) {
                    Reply::Error(_) if subcommand == "SHARDCHANNELS" => {} // Redis 6
                    reply => channels.extend(reply.strings()),
                }
            }
        }
        channels
    }

    /// Waits until `count` Java threads are subscribed for the fair lock `name`.
    pub async fn wait_for_fair_java_waiters(&self, name: &str, count: usize) {
        // A Java ID starts with a UUID.
        let is_java = |channel: &String| {
            let client = channel.rsplit(':').nth(1).unwrap_or_default();
            client.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        };
        eventually("Java's subscriptions", || {
            self.channels(name).into_iter().filter(is_java).count() == count
        })
        .await;
    }

    /// Checks exclusion and handoff in both directions. Lock names start with `prefix`.
    pub async fn assert_handoffs(&mut self, prefix: &str) -> Result {
        for [held, wanted] in CONFLICTS {
            let name = format!("{prefix}-{held}-{wanted}");
            self.assert_rust_wakes_java(held, wanted, &name).await?;
            self.assert_java_wakes_rust(held, wanted, &name).await?;
        }
        Ok(())
    }

    async fn assert_rust_wakes_java(&mut self, held: &str, wanted: &str, name: &str) -> Result {
        let guard = self.lock(held, name).await?;
        self.expect(&format!("one try {wanted} {name}"), "false").await;
        self.java.send(&format!("one lock {wanted} {name}"));
        eventually("Java's subscription", || !self.channels(name).is_empty()).await;
        // Java tries once more after subscribing. Releasing earlier would need no message.
        sleep(100 * MILLI).await;
        guard.unlock().await?;
        assert_eq!(self.java.wait_for("one").await, "locked");
        self.expect(&format!("one unlock {wanted} {name}"), "unlocked").await;
        Ok(())
    }

    /// Only a message can end a wait before the first recheck. A busy machine needs more attempts.
    async fn assert_java_wakes_rust(&mut self, held: &str, wanted: &str, name: &str) -> Result {
        for _ in 0..20 {
            self.expect(&format!("one lock {held} {name}"), "locked").await;
            assert!(self.lock(wanted, name).try_lock().await?.is_none());
            let started = Instant::now();
            let waiter = self.rust_waiter(wanted, name).await;
            // Java's reply can be late, because it waits for replicas after the release.
            self.java.send(&format!("one unlock {held} {name}"));
            let guard = with_timeout("the lock", waiter).await??;
            let waited = started.elapsed();
            assert_eq!(self.java.wait_for("one").await, "unlocked");
            guard.unlock().await?;
            eprintln!("{name}: waited {waited:?}");
            if waited < BEFORE_RECHECK {
                return Ok(());
            }
        }
        panic!("no message from Java's {held} lock woke a waiter for the {wanted} lock");
    }

    /// Holds a fair lock, and queues waiters of both languages in turn.
    pub async fn queue(&mut self, name: &str) -> Result<Queue> {
        let holder = self.client.fair_lock(name).await?;
        let mut waiters = Vec::new();
        for thread in ["first", "second", "third"] {
            self.java.send(&format!("{thread} lock fair {name}"));
            self.wait_for_fair_java_waiters(name, waiters.len() + 1).await;
            waiters.push((thread, self.rust_waiter("fair", name).await));
        }
        Ok(Queue {
            name: name.to_owned(),
            holder,
            waiters,
        })
    }

    /// Each waiter keeps the lock until its turn, so one that overtakes blocks the others.
    pub async fn assert_fifo_order(&mut self, queue: Queue) -> Result {
        let (threads, mut tasks): (Vec<_>, Vec<_>) = queue.waiters.into_iter().unzip();
        self.wait_for_fair_java_waiters(&queue.name, threads.len()).await;
        queue.holder.unlock().await?;
        for thread in threads {
            assert_eq!(self.java.wait_for(thread).await, "locked");
            assert!(!tasks.iter().any(JoinHandle::is_finished));
            self.expect(&format!("{thread} unlock fair {}", queue.name), "unlocked").await;
            let (guard, index, _) = with_timeout("the next task", select_all(&mut tasks)).await;
            assert_eq!(index, 0);
            tasks.remove(0);
            guard??.unlock().await?;
        }
        Ok(())
    }

    /// Java adds its wait to the deadline of the waiter ahead, and subtracts it from those behind.
    /// Redisson 4.8 ignores the unit, so the first wait counts as 200 ms.
    pub async fn assert_timed_waits_keep_their_order(&mut self) -> Result {
        for (name, wait) in [("short", "200 SECONDS"), ("long", "7200000 MILLISECONDS")] {
            let holder = self.client.fair_lock(name).await?;
            let first = self.rust_waiter("fair", name).await;
            let mut waiters = Vec::new();
            for thread in ["first", "second"] {
                self.java.send(&format!("{thread} wait fair {name} {wait}"));
                self.wait_for_fair_java_waiters(name, waiters.len() + 1).await;
                waiters.push((thread, self.rust_waiter("fair", name).await));
            }
            holder.unlock().await?;
            let holder = with_timeout("the first task", first).await??;
            let deadlines = format!("redisson_lock_timeout:{{{name}}}");
            let soon = (UNIX_EPOCH.elapsed()? + BEFORE_RECHECK).as_millis().to_string();
            let due = Connection::to(self.ports[0]).ok(&["ZCOUNT", &deadlines, "-inf", &soon]);
            assert_eq!(due.int(), 0, "a waiter is about to be evicted");
            self.assert_fifo_order(Queue {
                name: name.to_owned(),
                holder,
                waiters,
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until Java has found the new server of a lock that Rust holds.
    ///
    /// Its commands follow a redirect, but its shard subscriptions do not, so it must also have
    /// refreshed its slot map. The second direct probe follows the end of that refresh.
    pub async fn wait_until_java_is_excluded(&mut self, kind: &str, name: &str) {
        let mut direct_probes = 0;
        for _ in 0..200 {
            let redirects = self.redirect_counts();
            let reply = self.request(&format!("probe try {kind} {name}")).await;
            assert_ne!(reply, "true", "the lock has two holders");
            direct_probes += u32::from(reply == "false" && self.redirect_counts() == redirects);
            if direct_probes == 2 {
                return;
            }
            sleep(200 * MILLI).await;
        }
        panic!("Java did not reach the new server");
    }

    fn redirect_counts(&self) -> Vec<Option<String>> {
        let count = |&port| {
            let stats = Connection::to(port).ok(&["INFO", "errorstats"]).text();
            let line = stats.lines().find(|it| it.starts_with("errorstat_MOVED"));
            line.map(str::to_owned)
        };
        self.ports.iter().map(count).collect()
    }

    /// Checks the Java locks that have no Rust counterpart of their own.
    pub async fn assert_other_locks_exclude(&mut self) -> Result {
        for (kind, name) in [
            ("fenced", "fenced"),
            ("spin", "spin"),
            ("non-reentrant", "plain"),
            ("non-reentrant-fair", "fair"),
            ("multi", "a,b,c"),
        ] {
            self.expect(&format!("one lock {kind} {name}"), "locked").await;
            for part in name.split(',').chain([name]) {
                assert!(self.lock(kind, part).try_lock().await?.is_none(), "{kind}");
            }
            let waiter = self.rust_waiter(kind, name).await;
            self.expect(&format!("one unlock {kind} {name}"), "unlocked").await;
            let guard = with_timeout(kind, waiter).await??;
            self.expect(&format!("one try {kind} {name}"), "false").await;
            self.java.send(&format!("one lock {kind} {name}"));
            guard.unlock().await?;
            assert_eq!(self.java.wait_for("one").await, "locked", "{kind}");
            self.expect(&format!("one unlock {kind} {name}"), "unlocked").await;
        }

        // `getMultiLock(group, values)` stores its values in one hash, named after the group.
        self.expect("one lock group a,b,c", "locked").await;
        let guard = self.lock("group", "a,b,c").try_lock().await?;
        let guard = guard.expect("a group should not exclude lock_all");
        let group = self.client.lock("group").try_lock().await;
        assert!(matches!(group, Err(LockError::Refused(_))), "{group:?}");
        self.expect("one unlock group a,b,c", "unlocked").await;
        self.expect("one try group a,b,c", "true").await;
        Ok(guard.unlock().await?)
    }
}
