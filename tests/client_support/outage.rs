//! Cuts one client off from its servers, for the tests of `fail_fast`.

use std::time::Duration;

use futures_util::FutureExt;
use lockwright::{Client, Faults, LockError};
use support::proxy::Proxy;
use support::redlock::voting_order;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::harness::Backend;
use crate::{HOUR, MILLI, Result};

/// A client that would otherwise wait out any outage, and the means to cause one.
pub struct Outage {
    pub client: Client,
    pub faults: Option<Faults>,
    pub proxies: Vec<Proxy>,
}

impl Outage {
    pub async fn prepare(backend: &Backend) -> Result<Self> {
        Self::with_limit(backend, HOUR).await
    }

    /// Like [`prepare`](Self::prepare), for a client that waits only for `unavailable_after`.
    pub async fn with_limit(backend: &Backend, unavailable_after: Duration) -> Result<Self> {
        let (url, proxies) = behind_proxies(backend)?;
        let client = backend
            .connect(Client::connect(url).unavailable_after(unavailable_after))
            .await?;
        Ok(Self::new(client, proxies))
    }

    /// Creates a lazy client during an outage.
    pub fn in_progress(backend: &Backend, unavailable_after: Duration) -> Result<Self> {
        let (url, proxies) = behind_proxies(backend)?;
        proxies.iter().for_each(|proxy| proxy.refuse(true));
        let client = Client::connect(url).unavailable_after(unavailable_after).lazy()?;
        let outage = Self::new(client, proxies);
        outage.start();
        Ok(outage)
    }

    fn new(client: Client, proxies: Vec<Proxy>) -> Self {
        Self {
            faults: client.faults().ok(),
            client,
            proxies,
        }
    }

    pub fn start(&self) {
        self.faults.iter().for_each(Faults::start_outage);
        for proxy in &self.proxies {
            proxy.refuse(true);
            proxy.disconnect();
        }
    }

    /// Returns once the client knows of the outage.
    pub async fn start_and_notice(&self) {
        self.start();
        let probe = self.client.lock("probe").fail_fast();
        with_timeout("the outage", async { while probe.lock().await.is_ok() {} }).await;
    }

    pub async fn end(&self) {
        self.faults.iter().for_each(Faults::end_outage);
        self.proxies.iter().for_each(|proxy| proxy.refuse(false));
        let probe = self.client.lock("probe").fail_fast();
        with_timeout("the reconnect", async {
            while probe.lock().await.is_err() {
                sleep(5 * MILLI).await;
            }
        })
        .await;
    }
}

/// Returns the backend's URL, with a proxy in place of each server.
fn behind_proxies(backend: &Backend) -> Result<(String, Vec<Proxy>)> {
    loop {
        let (url, proxies) = replace_servers(&backend.url())?;
        // All clients of a quorum must have the same order, and a proxy's port is arbitrary.
        if !backend.is_redlock() || proxies.is_sorted_by_key(voting_order) {
            return Ok((url, proxies));
        }
    }
}

fn replace_servers(url: &str) -> Result<(String, Vec<Proxy>)> {
    let mut proxies = Vec::new();
    let mut parts = url.split("127.0.0.1:");
    let mut url = parts.next().unwrap().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        let proxy = Proxy::to(part[..part.len() - rest.len()].parse()?);
        url += &format!("127.0.0.1:{}{rest}", proxy.port());
        proxies.push(proxy);
    }
    Ok((url, proxies))
}

pub async fn work<T>(_: T) -> std::result::Result<(), LockError> {
    Ok(())
}

#[track_caller]
pub fn assert_unavailable<T: std::fmt::Debug>(result: std::result::Result<T, LockError>) {
    assert!(
        matches!(result, Err(LockError::Unavailable(_))),
        "{result:?}"
    );
}

/// Fails unless the first poll is enough, which rules out any request or timer.
#[track_caller]
pub fn at_once<F: Future>(future: F) -> F::Output {
    tokio::task::unconstrained(future).now_or_never().expect("no wait")
}
