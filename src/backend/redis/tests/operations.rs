//! Request ordering, batching, lock names, and damaged data.

use futures_util::future::FutureExt;
use support::server::Server;
use support::time::with_timeout;
use tokio::sync::mpsc;

use super::harness::{FIRST_IN_QUEUE, LEASE, TestClient, request};
use crate::Client;
use crate::protocol::Operation::{Acquire, Release, Renew, TryAcquire};
use crate::protocol::Reply::{Granted, NotHeld};
use crate::protocol::{BackendError, Event, HANDOFF_LEASE, Kind, Request};

#[tokio::test]
#[ignore = "needs Redis"]
async fn request_is_sent_on_first_poll_even_without_coop_budget() {
    let server = Server::start();
    let mut client = TestClient::open(&server.url(), "a");
    let held = request("x", "a:1");
    client.acquire(&held).await;

    // Exhaust the task's cooperative scheduling budget.
    let (sender, mut receiver) = mpsc::unbounded_channel();
    (0..1000).for_each(|item| sender.send(item).unwrap());
    while receiver.recv().now_or_never().is_some() {}

    let mut release = client.backend.call(Release, &held);
    assert_eq!((&mut release).now_or_never(), None);
    let reply = client.call(TryAcquire, &request("x", "a:2")).await;
    assert!(matches!(reply, Ok(Granted(_))), "{reply:?}");
    assert_eq!(client.events.try_recv(), Ok(Event::Reconnected));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn failed_renewal_does_not_affect_the_rest_of_its_batch() {
    let server = Server::start();
    let client = TestClient::open(&server.url(), "a");
    let batch = [
        request("x", "a:1"),
        request("y", "a:2"),
        request("z", "a:3"),
    ];
    client.acquire(&batch[0]).await;
    client.acquire(&batch[2]).await;

    let replies = client.backend.renew_batch(&batch).await;
    assert!(
        matches!(replies[..], [Ok(Granted(_)), Ok(NotHeld), Ok(Granted(_))]),
        "{replies:?}"
    );

    server.connection().ok(&["SET", "lw:{y}", "wrong type"]);
    let replies = client.backend.renew_batch(&batch).await;
    assert!(
        matches!(
            replies[..],
            [
                Ok(Granted(_)),
                Err(BackendError::Permanent(_)),
                Ok(Granted(_))
            ]
        ),
        "{replies:?}"
    );
}

/// The lock's hash is deleted or evicted, and its queue survives.
#[tokio::test]
#[ignore = "needs Redis"]
async fn orphaned_queue_does_not_displace_the_new_holder() {
    let server = Server::start();
    let client = TestClient::open(&server.url(), "a");
    let [first, second, third] = ["a:1", "a:2", "a:3"]
        .map(|ticket| Request::new("x".into(), ticket.into(), Kind::Exclusive, 1, LEASE));
    client.acquire(&first).await;
    assert_eq!(client.call(Acquire, &second).await, FIRST_IN_QUEUE);

    server.connection().ok(&["DEL", "lw:{x}"]);
    client.acquire(&second).await;
    for _ in 0..3 {
        assert_eq!(client.call(Acquire, &third).await, FIRST_IN_QUEUE);
    }
    assert!(matches!(client.call(Renew, &second).await, Ok(Granted(_))));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn read_token_rises_after_a_failover_loses_the_latest_token() {
    let server = Server::start();
    let writer = Client::connect(server.url()).await.unwrap();
    let reader = Client::connect(server.url()).await.unwrap();
    let guard = writer.rw_lock("a").write().await.unwrap();
    let write_token = guard.token();
    guard.unlock().await.unwrap();

    let stale = (write_token - 1_000_000).to_string();
    server.connection().ok(&["HSET", "lockwright:{a}", "token", &stale]);
    assert!(reader.rw_lock("a").read().await.unwrap().token() > write_token);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ignores_malformed_messages_and_caps_the_handoff_lease() {
    let server = Server::start();
    let mut client = TestClient::open(&server.url(), "a");
    client.wait_for_connection().await;

    let mut admin = server.connection();
    for payload in [
        "",
        " ",
        "granted",
        "granted a:1",
        "granted a:1 1 1 1",
        "granted a:1 x 1 1 lw:{x}",
        "granted a:1 1 1 1 other:{x}",
        "wanted a:1 lw:x",
        "gone",
        "hello a:1 lw:{x}",
        "message",
        &"x".repeat(1 << 20),
    ] {
        admin.ok(&["PUBLISH", "lw:wake:a", payload]);
    }
    admin.ok(&[&b"PUBLISH"[..], b"lw:wake:a", b"wanted a:1 lw:{\xff}"]);
    let huge_lease = format!("granted a:1 1 {} 1 lw:{{x}}", u64::MAX);
    admin.ok(&["PUBLISH", "lw:wake:a", &huge_lease]);

    let event = with_timeout("the last message", client.events.recv()).await;
    assert!(
        matches!(event, Some(Event::Granted { grant, .. }) if grant.lease == HANDOFF_LEASE),
        "{event:?}"
    );
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn names_may_contain_any_character_and_only_star_is_a_wildcard() {
    let server = Server::start();
    let client = TestClient::open(&server.url(), "a");
    let names = [
        "odd[1]",
        "odd1",
        "a?",
        "ab",
        "a\\b",
        "{}",
        "}{",
        "%7B%7D",
        "%",
        "a\nb c",
        "\u{1f512}",
        "x:queue",
        &"é".repeat(256),
    ];
    for (index, name) in names.iter().enumerate() {
        client.acquire(&request(name, &format!("a:{index}"))).await;
    }

    let find = async |pattern| {
        let locks = client.backend.inspect(pattern).await.unwrap();
        locks.into_iter().map(|lock| lock.name).collect::<Vec<_>>()
    };
    for name in names {
        assert_eq!(find(name).await, [name]);
    }
    assert_eq!(find("*").await.len(), names.len());
    assert_eq!(find("a*b*").await.len(), 3);
}
