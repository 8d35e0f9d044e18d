//! The releases that one member has missed, although a majority has executed them.
//!
//! They are sent while the member is connected. If it fails them all the same, as a server does that
//! is loading or busy, one at a time is sent as a trial, and the others follow once that has succeeded.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::protocol::{Backend, BackendError, MAX_LEASE, Operation, Request};
use crate::sync::MutexExt;

/// Bounds the memory used for a server that never comes back.
const MAX_BACKLOG: usize = 10_000;
/// The pause before a trial doubles between these.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Backlog {
    releases: Mutex<VecDeque<MissedRelease>>,
    has_work: Notify,
}

struct MissedRelease {
    operation: Operation,
    request: Request,
    missed_at: Instant,
}

impl Backlog {
    pub fn add(&self, operation: Operation, request: Request) {
        self.push(MissedRelease {
            operation,
            request,
            missed_at: Instant::now(),
        });
        self.has_work.notify_one();
    }

    pub fn on_reconnected(&self) {
        self.has_work.notify_one();
    }

    /// Runs for as long as the member exists. The reference is weak, so that this does not keep the
    /// connection open.
    pub async fn deliver(self: Arc<Self>, member: Weak<dyn Backend>) {
        let mut pause = Duration::ZERO;
        while let Some(backend) = member.upgrade() {
            let limit = if pause.is_zero() { MAX_BACKLOG } else { 1 };
            let releases = self.take(if backend.accepts_requests() { limit } else { 0 });
            if releases.is_empty() {
                drop(backend);
                pause = Duration::ZERO;
                self.has_work.notified().await;
                continue;
            }
            let answers = join_all(releases.into_iter().map(|it| self.send(&*backend, it))).await;
            drop(backend);
            if answers.contains(&false) {
                pause = (2 * pause).clamp(MIN_PAUSE, MAX_PAUSE);
                sleep(pause).await;
            } else {
                pause = Duration::ZERO;
            }
        }
    }

    /// Returns whether the member has answered, if only with a refusal.
    async fn send(&self, backend: &dyn Backend, release: MissedRelease) -> bool {
        let reply = backend.call(release.operation, &release.request).await;
        let is_answered = !matches!(reply, Err(BackendError::Transient(_)));
        if !is_answered {
            self.push(release);
        }
        is_answered
    }

    fn push(&self, release: MissedRelease) {
        let mut releases = self.releases.lock_unpoisoned();
        releases.push_back(release);
        if releases.len() > MAX_BACKLOG {
            releases.pop_front();
        }
    }

    fn take(&self, limit: usize) -> Vec<MissedRelease> {
        let mut releases = self.releases.lock_unpoisoned();
        // The request's own lease is no limit: the hold may have been kept, or be another client's.
        let is_needed = |release: &MissedRelease| release.missed_at.elapsed() < MAX_LEASE;
        std::iter::from_fn(|| releases.pop_front())
            .filter(is_needed)
            .take(limit)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::super::member::Member;
    use super::*;
    use crate::protocol::{BackendHandle, Capabilities, Closer, Event, LockInfo, Reply, Result};

    #[derive(Default)]
    struct Server {
        is_disconnected: AtomicBool,
        is_loading: AtomicBool,
        failed: AtomicUsize,
        released: AtomicUsize,
    }

    #[async_trait::async_trait]
    impl Backend for Server {
        fn capabilities(&self) -> Capabilities {
            super::super::CAPABILITIES
        }

        fn accepts_requests(&self) -> bool {
            !self.is_disconnected.load(Relaxed)
        }

        async fn call(&self, _: Operation, _: &Request) -> Result<Reply> {
            if self.is_loading.load(Relaxed) || !self.accepts_requests() {
                self.failed.fetch_add(1, Relaxed);
                return Err(BackendError::transient("LOADING"));
            }
            self.released.fetch_add(1, Relaxed);
            Ok(Reply::Released)
        }

        async fn inspect(&self, _: &str) -> Result<Vec<LockInfo>> {
            Ok(Vec::new())
        }
    }

    /// Starts a member that has missed `count` releases. Returns the sender of its events.
    fn miss(server: &Arc<Server>, closer: &Closer, count: usize) -> UnboundedSender<Event> {
        let (sender, events) = unbounded_channel();
        let backend = server.clone();
        let handle = BackendHandle { backend, events };
        let member = Member::start(handle, unbounded_channel().0, closer.signal());
        for _ in 0..count {
            member.release_eventually(Operation::Release, Request::for_ticket("a", "client:1"));
        }
        sender
    }

    #[tokio::test(start_paused = true)]
    async fn failing_member_is_tried_with_one_release() {
        let (server, closer) = (Arc::<Server>::default(), Closer::default());
        server.is_loading.store(true, Relaxed);
        let _events = miss(&server, &closer, 100);
        sleep(60 * MAX_PAUSE).await;
        let requests = server.failed.load(Relaxed);
        assert!(requests <= 100 + 65, "{requests} requests");

        server.is_loading.store(false, Relaxed);
        sleep(MAX_PAUSE + MIN_PAUSE).await;
        assert_eq!(server.released.load(Relaxed), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_is_bounded_and_sent_after_a_reconnect() {
        let (server, closer) = (Arc::<Server>::default(), Closer::default());
        server.is_disconnected.store(true, Relaxed);
        let events = miss(&server, &closer, MAX_BACKLOG + 1);
        sleep(60 * MAX_PAUSE).await;
        server.is_disconnected.store(false, Relaxed);
        events.send(Event::Reconnected).unwrap();
        sleep(MIN_PAUSE).await;
        assert_eq!(server.failed.load(Relaxed), 0);
        assert_eq!(server.released.load(Relaxed), MAX_BACKLOG);
    }

    #[tokio::test(start_paused = true)]
    async fn release_is_given_up_after_the_longest_lease() {
        let (server, closer) = (Arc::<Server>::default(), Closer::default());
        server.is_loading.store(true, Relaxed);
        let _events = miss(&server, &closer, 1);
        sleep(MAX_LEASE + MAX_PAUSE).await;
        assert!(server.failed.swap(0, Relaxed) > 0);
        sleep(60 * MAX_PAUSE).await;
        assert_eq!(server.failed.load(Relaxed), 0);
    }
}
