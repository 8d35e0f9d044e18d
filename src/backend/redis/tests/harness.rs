//! A minimal client that calls the backend directly, in the namespace `lw`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use support::time::with_timeout;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::sleep;

use crate::backend::BackendOptions;
use crate::protocol::Operation::{self, Acquire, Release, Renew, Revoke, TryAcquire};
use crate::protocol::{
    Backend, BackendError, BackendHandle, Event, FencedWrite, Kind, Reply, Request, Result,
};
use crate::url::{BackendKind, Url};

pub const LEASE: Duration = Duration::from_secs(30);
pub const FIRST_IN_QUEUE: Result<Reply> = Ok(Reply::Queued { position: 0 });

pub struct TestClient {
    pub backend: Arc<dyn Backend>,
    pub events: UnboundedReceiver<Event>,
}

impl TestClient {
    pub fn open(url: &str, client_id: &str) -> Self {
        let url = Url::parse(url).unwrap();
        let options = BackendOptions::for_test(&url, client_id);
        let kind = BackendKind::from_scheme(&url.scheme).unwrap();
        let BackendHandle {
            backend,
            events: mut all,
        } = kind.open(url, &options).unwrap();
        // This client reclaims nothing. The gate stays closed until that event is dropped.
        let (sender, events) = unbounded_channel();
        tokio::spawn(async move {
            while let Some(event) = all.recv().await {
                if !matches!(event, Event::DataLost(_)) {
                    let _ = sender.send(event);
                }
            }
        });
        Self { backend, events }
    }

    pub async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.backend.call(operation, request).await
    }

    /// Acquires an available lock, and returns its token.
    pub async fn acquire(&self, request: &Request) -> i64 {
        match retry(|| self.call(Acquire, request)).await {
            Ok(Reply::Granted(grant)) => grant.token,
            other => panic!("expected a grant, got {other:?}"),
        }
    }

    pub async fn wait_for_event(&mut self, is_expected: impl Fn(Event) -> bool) {
        let wait = async { while !is_expected(self.events.recv().await.unwrap()) {} };
        with_timeout("an event", wait).await;
    }

    pub async fn wait_for_connection(&mut self) {
        self.wait_for_event(|event| event == Event::Reconnected).await;
    }
}

/// Returns a request for the only permit of a semaphore.
pub fn request(lock: &str, ticket: &str) -> Request {
    let kind = Kind::Semaphore { limit: 1 };
    Request::new(lock.into(), ticket.into(), kind, 1, LEASE)
}

/// Retries after transient errors, as the engine does.
pub async fn retry<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    let attempts = async {
        loop {
            match call().await {
                Err(BackendError::Transient(_)) => sleep(Duration::from_millis(10)).await,
                result => return result,
            }
        }
    };
    with_timeout("a reply", attempts).await
}

/// Asserts that acquiring a lock at `url` fails permanently, and returns the message.
pub async fn permanent_error(url: &str) -> String {
    let client = TestClient::open(url, "a");
    let request = request("x", "a:1");
    match retry(|| client.call(Acquire, &request)).await {
        Err(BackendError::Permanent(message)) => message.to_string(),
        other => panic!("{url}: expected a permanent error, got {other:?}"),
    }
}

/// Runs two clients through queueing, inspection, renewal, handoff, fencing and revocation.
pub async fn assert_lock_lifecycle(url: &str) {
    const LOCK: &str = "a lock";
    // Client IDs must never be reused.
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    let ids = [(); 2].map(|()| format!("client-{}", NEXT_ID.fetch_add(1, Relaxed)));
    let [mut holder, mut waiter] = ids.each_ref().map(|id| TestClient::open(url, id));
    let [held, queued] = ids.each_ref().map(|id| request(LOCK, &format!("{id}:1")));

    let token = holder.acquire(&held).await;
    waiter.wait_for_connection().await;
    assert_eq!(waiter.call(TryAcquire, &queued).await, Ok(Reply::Busy));
    assert_eq!(waiter.call(Acquire, &queued).await, FIRST_IN_QUEUE);
    holder
        .wait_for_event(
            |event| matches!(event, Event::Contended { ticket, .. } if ticket == held.ticket),
        )
        .await;

    let locks = holder.backend.inspect("a *").await.unwrap();
    assert_eq!(locks[0].holders[0].client, ids[0]);
    assert_eq!(locks[0].waiters[0].client, ids[1]);

    let Ok(Reply::Granted(renewed)) = holder.call(Renew, &held).await else {
        panic!("{url}: the renewal failed")
    };
    assert_eq!(renewed.token, token);
    assert!(renewed.is_contended);

    assert_eq!(holder.call(Release, &held).await, Ok(Reply::Released));
    waiter
        .wait_for_event(
            |event| matches!(event, Event::Granted { grant, .. } if grant.token > token),
        )
        .await;

    let write = |token, value| holder.backend.write_fenced(LOCK, token, value);
    assert_eq!(write(token, "current").await, Ok(FencedWrite::Written));
    assert_eq!(write(token - 1, "stale").await, Ok(FencedWrite::Stale));
    let value = waiter.backend.read_fenced(LOCK).await.unwrap();
    assert_eq!(value.as_deref(), Some("current"));

    let revoke = Request::for_ticket(LOCK, &queued.ticket);
    assert_eq!(holder.call(Revoke, &revoke).await, Ok(Reply::Released));
    waiter
        .wait_for_event(
            |event| matches!(event, Event::Revoked { ticket } if ticket == queued.ticket),
        )
        .await;
    assert_eq!(waiter.call(Renew, &queued).await, Ok(Reply::NotHeld));
}
