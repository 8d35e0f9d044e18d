//! [`Backend::close`](crate::protocol::Backend::close) on every backend and topology.

#[cfg(feature = "network")]
mod scenarios;
#[cfg(feature = "network")]
mod servers;
#[cfg(feature = "network")]
mod sockets;

use futures_util::FutureExt;

use crate::backend::BackendOptions;
use crate::protocol::{BackendError, BackendHandle, Kind, Operation, Reply, Request};
use crate::url::{BackendKind, Url};

#[tokio::test]
async fn memory() {
    let open = |client_id| {
        let url = Url::parse("memory://close").unwrap();
        let options = BackendOptions::for_test(&url, client_id);
        BackendKind::Memory.open(url, &options).unwrap()
    };
    let [closed, other] = ["closed", "other"].map(open);
    let request = |lock: &str, ticket: &str| {
        let lease = std::time::Duration::from_secs(600);
        Request::new(lock.into(), ticket.into(), Kind::Exclusive, 1, lease)
    };
    let call = async |handle: &BackendHandle, operation, lock, ticket| {
        handle.backend.call(operation, &request(lock, ticket)).await
    };
    let held = call(&closed, Operation::Acquire, "a", "closed:1").await;
    assert!(matches!(held, Ok(Reply::Granted(_))));

    closed.backend.close();
    let release = call(&closed, Operation::Release, "a", "closed:1");
    assert_eq!(release.now_or_never(), Some(Err(BackendError::closed())));
    assert!(!closed.backend.accepts_requests());
    let attempt = call(&other, Operation::TryAcquire, "a", "other:1");
    assert_eq!(attempt.await, Ok(Reply::Busy));
}
