//! The states in which a backend can be closed, and what must be true afterwards.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use support::logs;
use support::proxy::{Direction, Proxy};
use support::time::{eventually, with_timeout};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::sockets::Descriptors;
use crate::Client;
use crate::backend::BackendOptions;
use crate::backend::policy::ConnectionPolicy;
use crate::protocol::{
    Backend, BackendError, BackendHandle, Cause, Feature, Kind, Operation, Reply, Request, Result,
};
use crate::url::{BackendKind, Url};

/// Long enough that no hold expires during a test.
const LEASE: Duration = Duration::from_secs(120);

/// Twice the longest delay between two attempts to connect.
const RECONNECT_WINDOW: Duration = Duration::from_secs(1);

/// Servers, and the proxies that the URL lists in their place.
pub struct Deployment {
    url: String,
    proxies: Vec<Proxy>,
    /// The servers that a client discovers, and connects to without a proxy.
    discovered_ports: Vec<u16>,
    /// Includes the connections with which the fixtures reserve those ports.
    at_start: Descriptors,
}

impl Deployment {
    pub fn new(url: String, proxies: Vec<Proxy>, discovered_ports: Vec<u16>) -> Self {
        Self {
            url,
            proxies,
            at_start: Descriptors::current(),
            discovered_ports,
        }
    }

    /// Runs every scenario. The runtime must have no other task, because they count its tasks.
    pub async fn assert_closes(&self) {
        let _logs = logs::collect();
        self.close_with_holds().await;
        self.close_with_a_parked_call().await;
        self.close_while_reconnecting().await;
        self.close_client().await;
    }

    async fn close_with_holds(&self) {
        let BackendHandle { backend, .. } = self.open("holder");
        let held = request("held", "holder", 1);
        acquire(&*backend, &held).await;
        let mut names = vec!["held"];
        if backend.capabilities().supports(Feature::KeptHolds) {
            let kept = request("kept", "holder", 2);
            acquire(&*backend, &kept).await;
            let reply = retry(|| backend.call(Operation::Keep, &kept)).await;
            assert!(matches!(reply, Reply::Granted(_)), "{reply:?}");
            names.push("kept");
        }
        if backend.capabilities().supports(Feature::FencedValues) {
            // On Redis, reading a large value opens a second connection.
            let value = "x".repeat(2000);
            retry(|| backend.write_fenced("value", 1, &value)).await;
            retry(|| backend.read_fenced("value")).await;
        }
        // Waiters have watches and subscriptions of their own.
        let waiter = request("held", "holder", 3);
        let reply = retry(|| backend.call(Operation::Acquire, &waiter)).await;
        assert!(matches!(reply, Reply::Queued { .. }), "{reply:?}");
        assert_ne!(self.connections(), 0);
        self.close(&backend).await;

        let BackendHandle { backend, .. } = self.open("other");
        for (number, name) in names.into_iter().enumerate() {
            let attempt = request(name, "other", number);
            let reply = retry(|| backend.call(Operation::TryAcquire, &attempt)).await;
            assert_eq!(reply, Reply::Busy, "{name}");
        }
        drop(backend);
        self.wait_until_nothing_is_left().await;
    }

    async fn close_with_a_parked_call(&self) {
        let BackendHandle { backend, .. } = self.open("parked");
        acquire(&*backend, &request("first", "parked", 1)).await;
        for proxy in &self.proxies {
            proxy.black_hole(Direction::ToClient);
        }
        let unanswered = request("second", "parked", 2);
        let mut parked = backend.clone().submit(Operation::Acquire, &unanswered);
        assert_eq!((&mut parked).now_or_never(), None);
        self.close(&backend).await;
        let reply = with_timeout("the parked call", parked).await;
        // A discovered server has no proxy to hold its reply back.
        assert!(reply.is_err() || !self.discovered_ports.is_empty());
    }

    async fn close_while_reconnecting(&self) {
        for proxy in &self.proxies {
            proxy.refuse(true);
        }
        let before = self.attempts();
        let BackendHandle { backend, .. } = self.open("refused");
        let has_retried = || self.attempts() > before + self.proxies.len();
        eventually("a second attempt to connect", has_retried).await;
        self.close(&backend).await;
    }

    async fn close_client(&self) {
        let client = Client::connect(&self.url).await.unwrap();
        let guard = client.lock("client").await.unwrap();
        guard.unlock().await.unwrap();
        client.close().await;
        eventually("the connections to close", || self.connections() == 0).await;
        self.assert_no_reconnect().await;
    }

    /// Closes the backend, which stays alive, and checks that nothing is left of it.
    async fn close(&self, backend: &Arc<dyn Backend>) {
        let logged = logs::thread_lines().len();
        backend.close();
        assert_calls_fail(backend);
        self.wait_until_nothing_is_left().await;
        self.assert_no_reconnect().await;
        backend.close();
        assert_calls_fail(backend);
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
        let mut warnings = logs::thread_lines().split_off(logged);
        warnings.retain(|line| line.starts_with("WARN"));
        assert_eq!(warnings, [""; 0]);
    }

    async fn wait_until_nothing_is_left(&self) {
        eventually("the connections to close", || self.connections() == 0).await;
        let runtime = Handle::current().metrics();
        eventually("the tasks to end", || runtime.num_alive_tasks() == 0).await;
    }

    async fn assert_no_reconnect(&self) {
        for proxy in &self.proxies {
            wait_for_earlier_attempts(proxy).await;
        }
        let before = self.attempts();
        for proxy in &self.proxies {
            proxy.disconnect();
            proxy.heal();
        }
        sleep(RECONNECT_WINDOW).await;
        assert_eq!(self.attempts(), before);
        assert_eq!(self.connections(), 0);
    }

    fn connections(&self) -> usize {
        let mut ports = self.discovered_ports.clone();
        ports.extend(self.proxies.iter().map(Proxy::port));
        self.at_start.later_connections_to(&ports)
    }

    fn attempts(&self) -> usize {
        self.proxies.iter().map(Proxy::connections).sum()
    }

    /// Unlike [`BackendKind::open`], keeps all tasks on this runtime, where they can be counted.
    fn open(&self, client_name: &str) -> BackendHandle {
        let mut url = Url::parse(&self.url).unwrap();
        let options = BackendOptions {
            lease: LEASE,
            ..BackendOptions::for_test(&url, &client_id(client_name))
        };
        let kind = BackendKind::from_scheme(&url.scheme).unwrap();
        kind.open_on_current_runtime(&mut url, &options).unwrap()
    }
}

/// Returns once the proxy has counted every attempt so far. It accepts connections in order, so that
/// is the case when it has refused a new one.
async fn wait_for_earlier_attempts(proxy: &Proxy) {
    proxy.refuse(true);
    let stream = TcpStream::connect(("127.0.0.1", proxy.port())).await;
    let read = with_timeout("the proxy", stream.unwrap().read(&mut [0])).await;
    assert_eq!(read.unwrap(), 0);
}

fn assert_calls_fail(backend: &Arc<dyn Backend>) {
    let request = request("late", "late", 1);
    let errors = [
        backend.call(Operation::Acquire, &request).map(Result::err).now_or_never(),
        backend
            .clone()
            .submit(Operation::Release, &request)
            .map(Result::err)
            .now_or_never(),
        backend.inspect("*").map(Result::err).now_or_never(),
        backend.ping("late").map(Result::err).now_or_never(),
    ];
    for error in errors {
        let error = error.expect("the call should not wait");
        assert_eq!(
            error.as_ref().map(BackendError::cause),
            Some(&Cause::Closed),
            "{error:?}"
        );
    }
    assert!(!backend.accepts_requests_for("late"));
}

fn client_id(name: &str) -> String {
    // MySQL identifies a client's session by the digits alone.
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    format!("{name}-{:016x}", hasher.finish())
}

fn request(lock: &str, client_name: &str, number: usize) -> Request {
    let ticket = format!("{}:{number}", client_id(client_name));
    Request::new(lock.into(), ticket.into(), Kind::Exclusive, 1, LEASE)
}

/// Acquires a free lock for its full lease, which Redlock grants only with a renewal.
async fn acquire(backend: &dyn Backend, request: &Request) {
    for operation in [Operation::Acquire, Operation::Renew] {
        let reply = retry(|| backend.call(operation, request)).await;
        assert!(matches!(reply, Reply::Granted(_)), "{reply:?}");
    }
}

async fn retry<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> T {
    let mut backoff = ConnectionPolicy::for_lease(LEASE).backoff();
    with_timeout("a reply", backoff.retry_transient(call)).await.unwrap()
}
