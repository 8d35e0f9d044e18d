//! Sentinels that restart with a wrong configuration, and name an empty primary or a placeholder.

use futures_util::future::join_all;
use lockwright::{Client, LockError};
use support::logs;
use support::proxy::{Fault, Proxy};
use support::sentinel::Sentinel;
use support::server::Server;
use support::time::eventually;

use crate::Result;

/// The rules from the manual.
const MINIMAL_ACL: &str = "user worker on >rose resetchannels &+promoted-slave &+switch-master \
    +info +subscribe +sentinel|get-master-addr-by-name";
const READ_EPOCHS: &str = "+sentinel|master";

const IGNORED: &str = "a Sentinel names another primary";
const NO_MAJORITY: &str = "no majority of the Sentinels is reachable";

const POLL: &str = "GET-MASTER-ADDR-BY-NAME";
const EPOCH_REQUEST: &str = "\r\nMASTER\r\n";

/// Three Sentinels behind proxies, so that another process can take the address of one.
struct Site {
    primary: Server,
    empty: Server,
    proxies: [Proxy; 3],
    stray: Sentinel,
    sentinels: [Sentinel; 3],
}

impl Site {
    fn start(extra_rules: &str) -> Self {
        let (primary, empty) = (Server::start(), Server::start());
        let acl = format!("{MINIMAL_ACL} {extra_rules}");
        let monitor =
            |server: &Server| Sentinel::start(&format!("127.0.0.1 {}", server.port()), &acl);
        let sentinels = [&primary; 3].map(monitor);
        Self {
            proxies: sentinels.each_ref().map(|it| Proxy::to(it.port())),
            stray: monitor(&empty),
            sentinels,
            primary,
            empty,
        }
    }

    /// Returns once the client has heard the first Sentinel, which need not be part of its majority.
    async fn connect(&self) -> Result<Client> {
        let hosts = self.proxies.each_ref().map(|it| format!("127.0.0.1:{}", it.port())).join(",");
        let url =
            format!("redis-sentinel://{hosts}/main?sentinel_user=worker&sentinel_password=rose");
        let client = Client::connect(url).await?;
        self.wait_for_polls(0, 2).await;
        Ok(client)
    }

    fn restart_as_stray(&self, sentinel: usize) {
        self.restart_as(sentinel, &self.stray);
    }

    fn restart_as(&self, sentinel: usize, replacement: &Sentinel) {
        self.proxies[sentinel].redirect_after(0, replacement.port());
        self.proxies[sentinel].disconnect();
    }

    fn stop(&self, sentinel: usize) {
        self.proxies[sentinel].refuse(true);
        self.proxies[sentinel].disconnect();
    }

    async fn wait_for_polls(&self, sentinel: usize, polls: usize) {
        wait_for_polls(&self.proxies[sentinel], polls).await;
    }
}

async fn wait_for_polls(sentinel: &Proxy, polls: usize) {
    let before = sentinel.captured();
    sentinel.inject(POLL, Fault::Duplicate, polls);
    for poll in 1..=polls {
        eventually("a poll", || sentinel.captured() >= before + poll).await;
    }
}

fn has_client(server: &Server) -> bool {
    !server
        .connection()
        .ok(&["PUBSUB", "CHANNELS", "lockwright:*"])
        .items()
        .is_empty()
}

/// Returns what the test's client has logged about its Sentinels.
fn sentinel_log() -> Vec<String> {
    let mut lines = logs::thread_lines();
    lines.retain(|line| line.contains("lockwright::backend::redis::sentinel"));
    lines
}

async fn wait_for_log(lines: usize) {
    eventually("a message about the Sentinels", || {
        sentinel_log().len() >= lines
    })
    .await;
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// To this client, a primary that was set by hand looks just like a stray.
#[tokio::test]
#[ignore = "needs Redis"]
async fn client_that_reaches_one_sentinel_says_why_it_stays() -> Result {
    let mut site = Site::start(READ_EPOCHS);
    let _collecting = logs::collect();
    site.stop(1);
    site.stop(2);
    let client = site.connect().await?;
    wait_for_log(1).await;
    assert_contains(
        &sentinel_log()[0],
        &["WARN", NO_MAJORITY, "reachable=1 listed=3"],
    );

    let (mut admin, port) = (
        site.sentinels[0].connection(),
        site.empty.port().to_string(),
    );
    admin.ok(&["SENTINEL", "REMOVE", "main"]);
    admin.ok(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "2"]);
    wait_for_log(2).await;
    let (sentinel, named) = (address(site.proxies[0].port()), address(site.empty.port()));
    assert_contains(&sentinel_log()[1], &["WARN", IGNORED, &sentinel, &named]);
    assert!(!has_client(&site.empty));

    site.primary.kill();
    let failure = client.lock("a").try_lock().await;
    let Err(LockError::Unavailable(message)) = failure else {
        panic!("{failure:?}");
    };
    let cause = format!("Sentinel {sentinel} names {named}");
    assert_contains(&message, &[&cause, "only 1 of 3 Sentinels"]);
    assert_eq!(sentinel_log().len(), 2, "{:#?}", sentinel_log());

    site.restart_as_stray(1);
    site.proxies[1].refuse(false);
    eventually("the move", || has_client(&site.empty)).await;
    wait_for_log(4).await;
    assert!(sentinel_log()[2..].iter().all(|line| line.starts_with("INFO")));
    Ok(client.lock("a").await?.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn outvoted_sentinel_is_reported_once() -> Result {
    let site = Site::start(READ_EPOCHS);
    let _collecting = logs::collect();
    let _client = site.connect().await?;
    site.restart_as_stray(0);
    wait_for_log(1).await;
    site.wait_for_polls(0, 2).await;
    site.restart_as(0, &site.sentinels[0]);
    wait_for_log(2).await;
    let (lines, sentinel) = (sentinel_log(), address(site.proxies[0].port()));
    assert_eq!(lines.len(), 2, "{lines:#?}");
    assert_contains(&lines[0], &["WARN", IGNORED, &sentinel]);
    assert_contains(&lines[1], &["INFO", &sentinel]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn loss_of_every_sentinel_is_reported() -> Result {
    let site = Site::start("");
    let _collecting = logs::collect();
    let _client = site.connect().await?;
    (0..3).for_each(|sentinel| site.stop(sentinel));
    wait_for_log(1).await;
    assert_contains(&sentinel_log()[0], &["WARN", NO_MAJORITY]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn one_missing_sentinel_or_a_single_listed_one_causes_no_warning() -> Result {
    let site = Site::start("");
    let _collecting = logs::collect();
    site.stop(2);
    let only = address(site.sentinels[1].port());
    let _single = Client::connect(format!("redis-sentinel://{only}/main")).await?;
    let _client = site.connect().await?;
    site.wait_for_polls(0, 5).await;
    assert_eq!(sentinel_log(), [""; 0]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn outvoted_stray_is_ignored_while_another_sentinel_is_down() -> Result {
    let site = Site::start("");
    let client = site.connect().await?;
    let guard = client.lock("a").await?;
    site.restart_as_stray(0);
    site.wait_for_polls(0, 6).await;
    site.stop(1);
    site.wait_for_polls(0, 2).await;
    assert!(!has_client(&site.empty));
    Ok(guard.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn epoch_exposes_a_stray_without_a_majority() -> Result {
    let site = Site::start(READ_EPOCHS);
    let client = site.connect().await?;
    let guard = client.lock("a").await?;
    site.stop(1);
    site.restart_as_stray(0);
    site.wait_for_polls(0, 3).await;
    assert!(!has_client(&site.empty));
    Ok(guard.unlock().await?)
}

/// Without epochs, this looks exactly like a failover during a partition.
#[tokio::test]
#[ignore = "needs Redis"]
async fn client_leaves_a_stray_when_the_majority_returns() -> Result {
    let site = Site::start("");
    let client = site.connect().await?;
    site.stop(1);
    site.restart_as_stray(0);
    let has_moved = || has_client(&site.empty) && !has_client(&site.primary);
    eventually("the move", has_moved).await;

    site.proxies[1].refuse(false);
    eventually("the return", || has_client(&site.primary)).await;
    let _guard = client.lock("a").await?;
    let other = Client::connect(site.primary.url()).await?;
    assert!(other.lock("a").try_lock().await?.is_none());
    Ok(())
}

async fn keeps_its_lock_among_placeholders(extra_rules: &str) -> Result {
    let site = Site::start(extra_rules);
    let client = site.connect().await?;
    let guard = client.lock("a").await?;
    let template = Sentinel::start(
        &format!("0.0.0.0 {}", site.empty.port()),
        &format!("{MINIMAL_ACL} {extra_rules}"),
    );
    for sentinel in 0..3 {
        site.restart_as(sentinel, &template);
    }
    // The first reply takes up to three of these requests, and a stable one three more.
    join_all((0..3).map(|sentinel| site.wait_for_polls(sentinel, 6))).await;
    assert!(has_client(&site.primary) && !has_client(&site.empty));
    client.lock("b").await?.unlock().await?;
    Ok(guard.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn placeholders_do_not_replace_a_healthy_primary() -> Result {
    keeps_its_lock_among_placeholders(READ_EPOCHS).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn placeholders_are_recognized_without_epochs() -> Result {
    keeps_its_lock_among_placeholders("").await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn primary_at_the_wildcard_address_is_found_again() -> Result {
    let primary = Server::start();
    let sentinel = Sentinel::start(&format!("0.0.0.0 {}", primary.port()), "");
    let proxy = Proxy::to(sentinel.port());
    let url = format!("redis-sentinel://127.0.0.1:{}/main", proxy.port());
    let client = Client::connect(url).await?;
    wait_for_polls(&proxy, 2).await;
    primary.connection().ok(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    eventually("the reconnect", || has_client(&primary)).await;
    Ok(client.lock("a").await?.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn polls_do_not_read_the_epoch() -> Result {
    let site = Site::start(READ_EPOCHS);
    let counted = &site.proxies[1];
    counted.inject(EPOCH_REQUEST, Fault::Duplicate, usize::MAX);
    let _client = site.connect().await?;
    site.wait_for_polls(0, 2).await;
    assert!((1..=counted.connections()).contains(&counted.captured()));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn denied_epoch_is_not_requested_again() -> Result {
    let site = Site::start("");
    let _client = site.connect().await?;
    site.proxies[0].inject(EPOCH_REQUEST, Fault::Duplicate, 100);
    site.proxies[0].disconnect();
    site.wait_for_polls(0, 2).await;
    assert_eq!(site.proxies[0].clear_faults(), 100);
    Ok(())
}
