use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;

use super::*;
use crate::engine::SessionConfig;
use crate::engine::session::renewal::apply_renewal;
use crate::protocol::{Backend, BackendHandle, Capabilities, Grant, Kind, LockInfo, Request};

/// Delays the first release, as a reconnect does, so that a second one overtakes it.
#[derive(Default)]
struct Reordering {
    has_delayed: AtomicBool,
}

/// Fails every request at once until the outage ends.
struct Outage {
    ends_at: Instant,
    failed: AtomicUsize,
    released: AtomicUsize,
}

const CAPABILITIES: Capabilities = Capabilities {
    name: "test",
    features: &[],
    renewal_batch_size: 1,
};

#[async_trait::async_trait]
impl Backend for Outage {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    async fn call(&self, _: Operation, _: &Request) -> Result<Reply> {
        if Instant::now() >= self.ends_at {
            self.released.fetch_add(1, Relaxed);
            return Ok(Reply::Released);
        }
        self.failed.fetch_add(1, Relaxed);
        Err(BackendError::transient("connection refused"))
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
        lease: LEASE,
        unavailable_after: LEASE,
    };
    Session::start(handle, config)
}

fn register(session: &Session) -> Arc<Ticket> {
    session.register("a".into(), Kind::Read, 1, None, LEASE, &Default::default())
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
async fn release_does_not_depend_on_probes_that_are_no_longer_polled() {
    let outage = start_outage(Duration::from_secs(20));
    let session = start_session(outage.clone());
    let mut probes = join_all((0..MAX_PROBES).map(|_| release(&session, &register(&session))));
    assert!(timeout(4 * RETRY_DELAY, &mut probes).await.is_err());
    assert_eq!(session.releases.probes.available_permits(), 0);

    assert_eq!(release(&session, &register(&session)).await, Ok(()));
    let delay = outage.ends_at.elapsed();
    assert!(
        Instant::now() >= outage.ends_at && delay <= MAX_BACKOFF,
        "{delay:?}"
    );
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
    apply_renewal(&session, &ticket, Reply::Granted(grant), ticket.now());
    assert_eq!(first.await, Ok(()));
}
