//! Exclusive re-entry, `Assign`, `Detach`, `Resize` and delayed requests, on every backend that
//! supports them. The SQL backends run with no more than the documented privileges.

use std::sync::Arc;
use std::time::Duration;

use support::time::with_timeout;

use crate::backend::{BackendKind, BackendOptions};
use crate::protocol::Operation::{
    self, Acquire, Assign, Detach, Keep, PrepareDetach, PrepareResize, ReadSize, Reenter, Release,
    Renew, Resize, Transfer, TryAcquire,
};
use crate::protocol::{Backend, BackendError, BackendHandle, Feature, Kind, Reply, Request};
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

struct Clients {
    backends: [Arc<dyn Backend>; 2],
    is_redlock: bool,
}

impl Clients {
    fn open(url: &str) -> Self {
        let backends = CLIENTS.map(|id| {
            let url = Url::parse(url).unwrap();
            let options = BackendOptions::for_test(&url, id);
            let kind = BackendKind::from_scheme(&url.scheme).unwrap();
            let BackendHandle {
                backend,
                mut events,
            } = kind.open(url, &options).unwrap();
            // Redis admits no request while a report of lost data is unread.
            tokio::spawn(async move { while events.recv().await.is_some() {} });
            backend
        });
        let is_redlock = url.starts_with("redlock:");
        Self {
            backends,
            is_redlock,
        }
    }

    async fn try_call(
        &self,
        operation: Operation,
        request: &Request,
    ) -> Result<Reply, BackendError> {
        let backend = &self.backends[usize::from(request.ticket.starts_with(CLIENTS[1]))];
        let attempts = async {
            loop {
                match backend.call(operation, request).await {
                    Err(BackendError::Transient(_)) => {
                        tokio::time::sleep(Duration::from_millis(10)).await
                    }
                    result => return result,
                }
            }
        };
        with_timeout("a reply", attempts).await
    }

    async fn call(&self, operation: Operation, request: &Request) -> Reply {
        let reply = self.try_call(operation, request).await.unwrap();
        // Votes start with a short lease.
        let is_new_hold = matches!(operation, Acquire | TryAcquire | Reenter);
        if self.is_redlock && is_new_hold && matches!(reply, Reply::Granted(_)) {
            self.try_call(Renew, request).await.unwrap();
        }
        reply
    }

    async fn is_granted(&self, operation: Operation, request: &Request) -> bool {
        matches!(self.call(operation, request).await, Reply::Granted(_))
    }

    /// Returns the token of a request that must be granted.
    async fn token(&self, operation: Operation, request: &Request) -> i64 {
        let attempts = async {
            loop {
                match self.call(operation, request).await {
                    Reply::Granted(grant) => return grant.token,
                    // A server that is slow or does not vote yet can make a re-entry miss its majority.
                    Reply::Queued { .. } | Reply::Busy if self.is_redlock => {
                        tokio::time::sleep(Duration::from_millis(10)).await
                    }
                    reply => panic!("{reply:?} for {operation:?} {request:?}"),
                }
            }
        };
        with_timeout("a grant", attempts).await
    }

    /// On Redlock, a server that voted late may have issued a higher token than the others.
    async fn assert_token(&self, operation: Operation, request: &Request, expected: i64) {
        let token = self.token(operation, request).await;
        assert!(
            token == expected || (self.is_redlock && token > expected),
            "{token} instead of {expected} for {operation:?} {request:?}"
        );
    }

    async fn prepare_detach(&self, hold: &Request) -> Request {
        let since = match self.call(PrepareDetach, hold).await {
            Reply::Number(since) => Some(since),
            _ => None,
        };
        Request {
            since,
            ..hold.clone()
        }
    }

    async fn detach(&self, hold: &Request) -> Reply {
        self.call(Detach, &self.prepare_detach(hold).await).await
    }

    async fn prepare_resize(&self, lock: &str, limit: u32, permits: u32) -> Request {
        let request = request(lock, 0, Kind::Semaphore { limit }, None);
        let Reply::Number(number) = self.call(PrepareResize, &request).await else {
            panic!("no number for {request:?}");
        };
        Request {
            ticket: format!("{}:{number}", CLIENTS[0]).into(),
            permits,
            ..request
        }
    }

    fn supports(&self, feature: Feature) -> bool {
        self.backends[0].capabilities().supports(feature)
    }
}

fn owned_by(owner: Option<&str>, request: &Request) -> Request {
    Request {
        owner: owner.map(Into::into),
        ..request.clone()
    }
}

async fn assert_rules(url: &str) {
    let clients = Clients::open(url);
    assert_an_exclusive_owner_reenters_beside_other_holds(&clients).await;
    assert_an_upgrade_needs_all_holds(&clients).await;
    assert_assign_changes_the_owner(&clients).await;
    assert!(clients.supports(Feature::Assign));
    if !clients.is_redlock {
        assert_a_waiter_reenters_an_assigned_hold(&clients).await;
        assert_only_a_sole_hold_detaches(&clients).await;
        assert_resize_needs_the_same_limit(&clients).await;
    }
    // Memory has no delayed requests.
    if !clients.is_redlock && !url.starts_with("memory:") {
        assert_a_delayed_resize_is_ignored(&clients).await;
        assert_a_recreated_hold_is_not_detached(&clients).await;
        assert_a_delayed_transfer_keeps_the_owner(&clients).await;
        assert_a_delayed_acquire_keeps_permits_released(&clients).await;
    }
}

async fn assert_an_exclusive_owner_reenters_beside_other_holds(clients: &Clients) {
    let (lock, owner) = (r"beside ' \", Some(r"o'wner\"));
    let [outer, kept] = [0, 1].map(|client| request(lock, client, Kind::Write, owner));
    let token = clients.token(Acquire, &outer).await;
    clients.assert_token(Acquire, &kept, token).await;
    assert!(clients.is_granted(Keep, &kept).await);

    let mut holds = vec![outer];
    for operation in [Acquire, TryAcquire, Reenter] {
        for kind in [Kind::Write, Kind::Read] {
            let inner = request(lock, 1, kind, owner);
            clients.assert_token(operation, &inner, token).await;
            clients.assert_token(operation, &inner, token).await; // a retry
            holds.push(inner);
        }
    }
    holds.push(kept);
    let stranger = request(lock, 0, Kind::Write, Some("stranger"));
    holds.reverse();
    for hold in &holds {
        assert_eq!(clients.call(TryAcquire, &stranger).await, Reply::Busy);
        assert_eq!(clients.call(Release, hold).await, Reply::Released);
    }
    let next = request(lock, 0, Kind::Write, None);
    assert!(clients.token(Acquire, &next).await > token);
}

async fn assert_an_upgrade_needs_all_holds(clients: &Clients) {
    for owner in ["ann", "bob"] {
        let reader = request("upgrade", 0, Kind::Read, Some(owner));
        assert!(clients.is_granted(Acquire, &reader).await);
    }
    let upgrade = request("upgrade", 1, Kind::Write, Some("ann"));
    assert_eq!(clients.call(Acquire, &upgrade).await, Reply::Deadlock);
    assert_eq!(clients.call(Renew, &upgrade).await, Reply::NotHeld);
}

async fn assert_assign_changes_the_owner(clients: &Clients) {
    let enter = |owner| request("assign", 1, Kind::Exclusive, Some(owner));
    let hold = request("assign", 0, Kind::Exclusive, None);
    assert_eq!(clients.call(Assign, &hold).await, Reply::NotHeld);
    let token = clients.token(Acquire, &hold).await;
    assert_eq!(clients.call(Reenter, &enter("a'nn")).await, Reply::Busy);

    for _ in 0..2 {
        let assigned = owned_by(Some("a'nn"), &hold);
        clients.assert_token(Assign, &assigned, token).await;
    }
    assert!(clients.is_granted(Renew, &hold).await, "it keeps the owner");
    let first = enter("a'nn");
    clients.assert_token(Reenter, &first, token).await;

    assert!(clients.is_granted(Assign, &owned_by(Some("bob"), &hold)).await);
    let second = enter("bob");
    clients.assert_token(Reenter, &second, token).await;
    assert_eq!(clients.call(Release, &second).await, Reply::Released);

    assert!(clients.is_granted(Assign, &hold).await);
    assert_eq!(clients.call(Reenter, &enter("bob")).await, Reply::Busy);
    assert_eq!(clients.call(Release, &hold).await, Reply::Released);
    assert_eq!(clients.call(Assign, &hold).await, Reply::NotHeld);
}

async fn assert_a_waiter_reenters_an_assigned_hold(clients: &Clients) {
    let write = |client, owner| request("waiter", client, Kind::Write, Some(owner));
    let [outer, inner] = [write(0, "ann"), write(0, "ann")];
    let [head, waiter, last] = [write(1, "cy"), write(1, "bob"), write(1, "di")];
    let token = clients.token(Acquire, &outer).await;
    assert!(clients.is_granted(Acquire, &inner).await);
    let queued = |position| Reply::Queued { position };
    assert_eq!(clients.call(Acquire, &head).await, queued(0));
    assert_eq!(clients.call(Acquire, &waiter).await, queued(1));
    assert_eq!(clients.call(Assign, &waiter).await, Reply::NotHeld);

    assert!(clients.is_granted(Assign, &owned_by(Some("bob"), &inner)).await);
    clients.assert_token(Acquire, &waiter, token).await;
    clients.call(Release, &head).await;
    assert_eq!(clients.call(Acquire, &last).await, queued(0));
}

async fn assert_resize_needs_the_same_limit(clients: &Clients) {
    let first = clients.prepare_resize("resize", 3, 1).await;
    assert_eq!(clients.call(Resize, &first).await, Reply::Size(1));
    let stray = clients.prepare_resize("resize", 4, 1).await;
    assert_eq!(clients.call(Resize, &stray).await, Reply::LimitMismatch(3));

    let holder = request("held", 0, Kind::Semaphore { limit: 3 }, None);
    assert!(clients.is_granted(Acquire, &holder).await);
    let stray = clients.prepare_resize("held", 4, 0).await;
    assert_eq!(clients.call(Resize, &stray).await, Reply::LimitMismatch(3));
}

async fn assert_a_delayed_resize_is_ignored(clients: &Clients) {
    for (late, later) in [(0, 3), (0, 2), (5, 3), (3, 0)] {
        let lock = format!(r"it's \ {late} {later}");
        let in_flight = clients.prepare_resize(&lock, 3, late).await;
        let repeated = clients.prepare_resize(&lock, 3, late).await;
        assert_eq!(clients.call(Resize, &repeated).await, Reply::Size(late));
        let last = clients.prepare_resize(&lock, 3, later).await;
        for _retry in 0..2 {
            assert_eq!(clients.call(Resize, &last).await, Reply::Size(later));
        }
        for delayed in [in_flight, repeated] {
            assert_eq!(
                clients.call(Resize, &delayed).await,
                Reply::Size(late),
                "{lock}"
            );
            assert_eq!(clients.call(ReadSize, &last).await, Reply::Size(later));
        }
    }

    // As if the server's clock had moved back by a day.
    let mut ahead = clients.prepare_resize("clock", 3, 0).await;
    let number = ahead.number() + 86_400_000_000;
    ahead.ticket = format!("{}:{number}", CLIENTS[1]).into();
    assert_eq!(clients.call(Resize, &ahead).await, Reply::Size(0));
    let next = clients.prepare_resize("clock", 3, 2).await;
    assert_eq!(next.number(), number + 1);
    assert_eq!(clients.call(Resize, &next).await, Reply::Size(2));
}

async fn assert_a_recreated_hold_is_not_detached(clients: &Clients) {
    for kind in [Kind::Write, Kind::Read] {
        let hold = request(&format!("recreated {kind:?}"), 0, kind, None);
        assert_eq!(clients.call(PrepareDetach, &hold).await, Reply::NotHeld);
        assert!(clients.is_granted(Acquire, &hold).await);
        let delayed = clients.prepare_detach(&hold).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(clients.is_granted(Acquire, &hold).await, "a retry");
        assert!(clients.is_granted(Detach, &delayed).await);
        assert_eq!(clients.call(Release, &hold).await, Reply::Released);

        assert!(clients.is_granted(Acquire, &hold).await);
        assert_eq!(clients.call(Detach, &delayed).await, Reply::NotHeld);
        assert!(clients.is_granted(Renew, &hold).await, "it has not moved");
    }
}

async fn assert_a_delayed_transfer_keeps_the_owner(clients: &Clients) {
    let of = |client, owner| request("transfer", client, Kind::Write, owner);
    let hold = of(0, None);
    assert!(clients.is_granted(Acquire, &hold).await && clients.is_granted(Keep, &hold).await);
    let kept = hold.kept_ticket();
    let resume = of(1, Some(&kept));
    assert!(clients.is_granted(Transfer, &resume).await);
    assert!(clients.is_granted(Assign, &owned_by(Some("ann"), &resume)).await);
    assert!(clients.is_granted(Transfer, &resume).await);
    assert!(clients.is_granted(Reenter, &of(0, Some("ann"))).await);
}

async fn assert_a_delayed_acquire_keeps_permits_released(clients: &Clients) {
    let one_permit = |client| request("shrink", client, Kind::Semaphore { limit: 3 }, None);
    let hold = Request {
        permits: 3,
        ..one_permit(0)
    };
    let token = clients.token(Acquire, &hold).await;
    let shrink = Request {
        permits: 2,
        ..owned_by(Some(&hold.ticket), &hold)
    };
    assert!(clients.is_granted(Transfer, &shrink).await);
    assert!(clients.is_granted(Acquire, &hold).await);
    assert!(clients.token(TryAcquire, &one_permit(1)).await > token);
}

async fn assert_only_a_sole_hold_detaches(clients: &Clients) {
    for (lock, outer_kind, inner_kind) in [
        ("exclusive", Kind::Exclusive, Kind::Exclusive),
        ("read in write", Kind::Write, Kind::Read),
        (r"it's \ 100%", Kind::Read, Kind::Write),
    ] {
        let outer = request(lock, 0, outer_kind, Some(r"o'wner\"));
        let inner = request(lock, 1, inner_kind, Some(r"o'wner\"));
        assert!(
            clients.is_granted(Acquire, &outer).await && clients.is_granted(Acquire, &inner).await
        );
        for hold in [&outer, &inner] {
            assert_eq!(clients.detach(hold).await, Reply::Busy, "{lock}");
            assert!(
                clients.is_granted(Renew, hold).await,
                "{lock}: the hold has moved"
            );
        }

        assert_eq!(clients.call(Release, &outer).await, Reply::Released);
        assert_eq!(clients.detach(&outer).await, Reply::NotHeld, "{lock}");
        let detach = clients.prepare_detach(&inner).await;
        assert!(clients.is_granted(Detach, &detach).await, "{lock}");
        assert!(clients.is_granted(Detach, &detach).await, "{lock}: a retry");
        assert_eq!(clients.call(Renew, &inner).await, Reply::NotHeld, "{lock}");
        let resumed = request(lock, 0, inner_kind, Some(&inner.kept_ticket()));
        assert!(clients.is_granted(Transfer, &resumed).await, "{lock}");
    }

    // Reads do not conflict.
    let readers =
        [None, None, Some("ann"), Some("bob")].map(|owner| request("r", 0, Kind::Read, owner));
    let expiring = Request {
        lease: Duration::from_millis(1),
        ..request("r", 1, Kind::Read, Some("ann"))
    };
    for reader in readers.iter().chain([&expiring]) {
        assert!(clients.is_granted(Acquire, reader).await);
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
    for reader in readers.iter().rev() {
        assert!(
            matches!(clients.detach(reader).await, Reply::Granted(_)),
            "{reader:?}"
        );
    }
}

#[tokio::test]
async fn memory() {
    assert_rules("memory://owners").await;
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn redis() {
    let server = support::server::Server::start();
    assert_rules(&server.url()).await;
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn redlock() {
    let servers = [(); 3].map(|()| support::server::Server::start());
    let hosts = servers.each_ref().map(|server| server.url().replace("redis://", ""));
    assert_rules(&format!("redlock://{}", hosts.join(","))).await;
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres() {
    let server = support::service::Service::postgres();
    let config = format!("host=127.0.0.1 port={} user=postgres", server.port());
    let (admin, connection) =
        tokio_postgres::connect(&config, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let setup = concat!(
        "CREATE ROLE app LOGIN; ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;",
        include_str!("../../../sql/lock.v1.sql"),
        "GRANT USAGE ON SCHEMA lockwright TO app;
        GRANT ALL ON ALL TABLES IN SCHEMA lockwright TO app;
        GRANT ALL ON ALL SEQUENCES IN SCHEMA lockwright TO app;
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA lockwright TO app"
    );
    admin.batch_execute(setup).await.unwrap();
    let url = server.url().replace("postgres@", "app@");

    // The owner upgrades the schema.
    let hold = request("schema", 0, Kind::Exclusive, None);
    assert!(Clients::open(&server.url()).is_granted(Acquire, &hold).await);
    assert_rules(&url).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn mysql() {
    use mysql_async::prelude::Queryable;

    let server = support::service::Service::mysql();
    let hold = request("schema", 0, Kind::Exclusive, None);
    assert!(Clients::open(&server.url()).is_granted(Acquire, &hold).await);
    let url = format!("{}?prefer_socket=false", server.url());
    let mut admin = mysql_async::Conn::from_url(url).await.unwrap();
    let setup = "CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO app";
    admin.query_drop(setup).await.unwrap();
    assert_rules(&server.url().replace("root@", "app@")).await;
}
