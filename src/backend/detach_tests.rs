//! `Operation::Detach` on every backend that supports it.

use std::time::Duration;

use super::{BackendKind, BackendOptions};
use crate::protocol::Operation::{Acquire, Detach, Release, Renew, Transfer};
use crate::protocol::{BackendError, Kind, Reply, Request};
#[cfg(feature = "network")]
use crate::support;
use crate::support::time::with_timeout;
use crate::url::Url;

const CLIENTS: [&str; 2] = ["a-000000000000000a", "b-000000000000000b"];

fn request(lock: &str, client: usize, kind: Kind, owner: Option<&str>) -> Request {
    let ticket = format!("{}:{}", CLIENTS[client], fastrand::u32(..));
    Request {
        owner: owner.map(Into::into),
        ..Request::new(
            lock.into(),
            ticket.into(),
            kind,
            1,
            Duration::from_secs(600),
        )
    }
}

async fn assert_only_a_sole_hold_detaches(url: &str) {
    let clients = CLIENTS.map(|id| {
        let url = Url::parse(url).unwrap();
        let options = BackendOptions::for_test(&url, id);
        let kind = BackendKind::from_scheme(&url.scheme).unwrap();
        kind.open(url, &options).unwrap()
    });
    let call = async |operation, request: &Request| {
        let client = &clients[usize::from(request.ticket.starts_with(CLIENTS[1]))];
        let attempts = async {
            loop {
                match client.backend.call(operation, request).await {
                    Err(BackendError::Transient(_)) => {
                        tokio::time::sleep(Duration::from_millis(10)).await
                    }
                    result => return result.unwrap(),
                }
            }
        };
        with_timeout("a reply", attempts).await
    };
    let is_granted = async |operation, request: &Request| {
        matches!(call(operation, request).await, Reply::Granted(_))
    };

    for (lock, outer_kind, inner_kind) in [
        ("exclusive", Kind::Exclusive, Kind::Exclusive),
        ("read in write", Kind::Write, Kind::Read),
        (r"it's \ 100%", Kind::Read, Kind::Write),
    ] {
        let outer = request(lock, 0, outer_kind, Some(r"o'wner\"));
        let inner = request(lock, 1, inner_kind, Some(r"o'wner\"));
        assert!(is_granted(Acquire, &outer).await && is_granted(Acquire, &inner).await);
        for hold in [&outer, &inner] {
            assert_eq!(call(Detach, hold).await, Reply::Busy, "{lock}");
            assert!(is_granted(Renew, hold).await, "{lock}: the hold has moved");
        }

        assert_eq!(call(Release, &outer).await, Reply::Released);
        assert_eq!(call(Detach, &outer).await, Reply::NotHeld, "{lock}");
        assert!(is_granted(Detach, &inner).await, "{lock}");
        assert!(is_granted(Detach, &inner).await, "{lock}: a retry");
        assert_eq!(call(Renew, &inner).await, Reply::NotHeld, "{lock}");
        let resumed = request(lock, 0, inner_kind, Some(&inner.kept_ticket()));
        assert!(is_granted(Transfer, &resumed).await, "{lock}");
    }

    // Reads do not conflict.
    let readers =
        [None, None, Some("ann"), Some("bob")].map(|owner| request("r", 0, Kind::Read, owner));
    let expiring = Request {
        lease: Duration::from_millis(1),
        ..request("r", 1, Kind::Read, Some("ann"))
    };
    for reader in readers.iter().chain([&expiring]) {
        assert!(is_granted(Acquire, reader).await);
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
    for reader in readers.iter().rev() {
        assert!(is_granted(Detach, reader).await, "{reader:?}");
    }
}

#[tokio::test]
async fn memory() {
    assert_only_a_sole_hold_detaches("memory://detach").await;
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn redis() {
    let server = support::server::Server::start();
    assert_only_a_sole_hold_detaches(&server.url()).await;
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres() {
    let server = support::service::Service::postgres();
    assert_only_a_sole_hold_detaches(&server.url()).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn mysql() {
    let server = support::service::Service::mysql();
    assert_only_a_sole_hold_detaches(&server.url()).await;
}
