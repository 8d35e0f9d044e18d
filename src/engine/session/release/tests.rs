use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::retries::MAX_BACKOFF;
use super::*;
use crate::engine::session::renewal::apply_renewal;
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::{EndedEntries, MIN_WINDOW, SessionConfig};
use crate::protocol::{
    Backend, BackendError, BackendHandle, Capabilities, Grant, Kind, LockInfo, Request, Result,
};
use crate::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// Delays the first release, as a reconnect does, so that a second one overtakes it.
#[derive(Default)]
struct Reordering {
    has_delayed: AtomicBool,
}

/// Fails every request at once until the outage ends. The names `dead`, `hung` and `refused` are on
/// shards that never recover.
struct Outage {
    ends_at: Instant,
    failed: AtomicUsize,
    released: AtomicUsize,
}

const CAPABILITIES: Capabilities = Capabilities::new("test", &[]);

#[async_trait::async_trait]
impl Backend for Outage {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    async fn call(&self, _: Operation, request: &Request) -> Result<Reply> {
        let mut error = BackendError::transient("connection refused");
        match &*request.lock {
            "dead" => {}
            "hung" => sleep(LEASE / 4).await,
            "refused" => error = BackendError::permanent("no permission"),
            _ if Instant::now() < self.ends_at => {}
            _ => {
                self.released.fetch_add(1, Relaxed);
                return Ok(Reply::Released);
            }
        }
        self.failed.fetch_add(1, Relaxed);
        Err(error)
    }

    async fn inspect(&self, _: &str) -> Result<Vec<LockInfo>> {
        Ok(Vec::new())
    }
}

#[async_trait::async_trait]
impl Backend for Reordering {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    async fn call(&self, _: Operation, _: &Request) -> Result<Reply> {
        if self.has_delayed.swap(true, Relaxed) {
            return Ok(Reply::Released);
        }
        sleep(10 * RETRY_DELAY).await;
        Ok(Reply::NotHeld)
    }

    async fn inspect(&self, _: &str) -> Result<Vec<LockInfo>> {
        Ok(Vec::new())
    }
}

const LEASE: Duration = Duration::from_secs(30);

fn start_session(backend: Arc<dyn Backend>) -> Arc<Session> {
    let handle = BackendHandle {
        backend,
        events: tokio::sync::mpsc::unbounded_channel().1,
    };
    let config = SessionConfig {
        client_id: "client".into(),
        namespace: None,
        lease: LEASE,
        unavailable_after: LEASE,
        min_cache_window: MIN_WINDOW,
    };
    Session::start(handle, config)
}

fn register(session: &Arc<Session>) -> Arc<Ticket> {
    register_named(session, "a")
}

fn register_named(session: &Arc<Session>, name: &str) -> Arc<Ticket> {
    session.register(name.into(), Kind::Read, 1, None, LEASE, &Default::default())
}

fn register_entry(session: &Arc<Session>, volume: &Arc<Ticket>) -> Arc<Ticket> {
    let entry = session.register(
        "a".into(),
        Kind::Read,
        1,
        None,
        20 * LEASE,
        &Default::default(),
    );
    entry.set_role(Arc::<EndedEntries>::default().entry_role(Some(volume.clone())));
    entry
}

fn start_outage(duration: Duration) -> Arc<Outage> {
    Arc::new(Outage {
        ends_at: Instant::now() + duration,
        failed: AtomicUsize::new(0),
        released: AtomicUsize::new(0),
    })
}

#[tokio::test(start_paused = true)]
async fn many_releases_back_off_until_the_outage_ends() {
    let outage = start_outage(Duration::from_secs(20));
    let session = start_session(outage.clone());
    join_all((0..2000).map(|_| release(&session, &register(&session)))).await;

    let requests = outage.failed.load(Relaxed);
    assert!(requests <= 20 * 2000, "{requests} requests");
    let delay = outage.ends_at.elapsed();
    assert!(
        Instant::now() >= outage.ends_at && delay <= 2 * RETRY_DELAY,
        "{delay:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn releases_continue_when_they_are_no_longer_polled() {
    let outage = start_outage(Duration::from_secs(20));
    let session = start_session(outage.clone());
    let mut parked = join_all((0..100).map(|_| release(&session, &register(&session))));
    assert!(timeout(4 * RETRY_DELAY, &mut parked).await.is_err());

    assert_eq!(release(&session, &register(&session)).await, Ok(()));
    let delay = outage.ends_at.elapsed();
    assert!(
        Instant::now() >= outage.ends_at && delay <= 2 * RETRY_DELAY,
        "{delay:?}"
    );
    sleep(2 * RETRY_DELAY).await;
    assert_eq!(outage.released.load(Relaxed), 101);
    assert!(!session.registry.any(|_| true));
}

#[tokio::test(start_paused = true)]
async fn release_does_not_wait_for_those_of_a_failed_shard() {
    for shard in ["dead", "hung"] {
        let outage = start_outage(LEASE / 2);
        let session = start_session(outage.clone());
        (0..1000).for_each(|_| drop(release(&session, &register_named(&session, shard))));
        assert_eq!(release(&session, &register(&session)).await, Ok(()));
        assert_eq!(outage.released.load(Relaxed), 1);
        assert!(outage.ends_at.elapsed() <= MAX_BACKOFF + RETRY_DELAY);
    }
}

#[tokio::test(start_paused = true)]
async fn release_is_given_up_when_the_lease_ends() {
    let (outage, started) = (start_outage(2 * LEASE), Instant::now());
    let session = start_session(outage.clone());
    join_all((0..100).map(|_| release(&session, &register(&session)))).await;
    assert!((LEASE..=LEASE + RETRY_DELAY).contains(&started.elapsed()));
    assert!(!session.registry.any(|_| true));
}

#[tokio::test(start_paused = true)]
async fn refused_release_is_repeated_slowly_and_only_if_the_hold_was_used() {
    let outage = start_outage(Duration::ZERO);
    let session = start_session(outage.clone());
    assert_eq!(
        release(&session, &register_named(&session, "refused")).await,
        Ok(())
    );
    assert_eq!(outage.failed.swap(0, Relaxed), 1);

    let used = register_named(&session, "refused");
    used.issue_token(1);
    assert_eq!(release(&session, &used).await, Ok(()));
    let requests = outage.failed.load(Relaxed);
    assert!((10..20).contains(&requests), "{requests} requests");
}

#[tokio::test(start_paused = true)]
async fn entries_soon_become_orphans_and_are_released_after_a_long_outage() {
    let outage = start_outage(2 * LEASE);
    let session = start_session(outage.clone());
    let volume = register(&session);
    join_all((0..1000).map(|_| release(&session, &register_entry(&session, &volume)))).await;
    sleep(2 * RETRY_DELAY).await;
    assert!(!session.registry.any(Ticket::is_release_sent));

    sleep(2 * LEASE + RETRY_DELAY).await;
    assert_eq!(outage.released.load(Relaxed), 1000);
    let requests = outage.failed.load(Relaxed);
    assert!(requests <= 15 * 1000, "{requests} requests");
}

/// A runtime that shuts down can drop the connection, then a cache, and only then the watchdog.
#[tokio::test(start_paused = true)]
async fn exit_finds_an_entry_whose_release_has_just_failed() {
    let session = start_session(start_outage(LEASE));
    release(&session, &register_entry(&session, &register(&session)));
    assert!(session.registry.any(Ticket::is_release_sent));
}

#[tokio::test(start_paused = true)]
async fn entries_do_not_keep_a_dropped_session_alive() {
    let outage = start_outage(2 * LEASE);
    let session = start_session(outage.clone());
    let volume = register(&session);
    session.registry.unregister(&volume);
    release(&session, &register_entry(&session, &volume));
    sleep(LEASE).await;
    drop(session);
    sleep(RETRY_DELAY).await;
    assert_eq!(Arc::strong_count(&outage), 1);
}

#[tokio::test(start_paused = true)]
async fn close_releases_many_tickets_after_a_short_outage() {
    let outage = start_outage(Duration::from_secs(4));
    let session = start_session(outage.clone());
    let tickets: Vec<_> = (0..2000).map(|_| register(&session)).collect();
    session.close().await;
    assert!(outage.released.load(Relaxed) >= tickets.len());
}

#[tokio::test(start_paused = true)]
async fn overtaken_release_reports_no_loss() {
    let session = start_session(Arc::new(Reordering::default()));
    let ticket = register(&session);
    let grant = Grant {
        token: 1,
        is_contended: false,
        lease: LEASE,
    };
    ticket.on_granted(grant, ticket.now());

    let first = release(&session, &ticket);
    // A renewal that succeeds after the release was sent triggers a second release.
    apply_renewal(
        &*session.backend,
        &session,
        &ticket,
        Reply::Granted(grant),
        ticket.now(),
    );
    assert_eq!(first.await, Ok(()));
}
