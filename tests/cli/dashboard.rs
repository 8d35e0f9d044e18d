//! What `lockwright dashboard` shows, in a real browser and through its HTTP API.

use std::sync::Arc;
use std::time::Duration;

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::{Client, LockError, Owner};
use serde_json::Value;
use support::sentinel::Group;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::spawn;
use tokio::sync::Barrier;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, timeout};

use crate::Result;
use crate::harness::dashboard::Dashboard;
use crate::harness::{Fixture, closed_port};

/// Lock names are untrusted input.
pub const MARKUP_NAME: &str = "<img src=x>";

/// Acquires two locks in order, and returns whether the first was lost.
async fn acquire_both(
    url: String,
    client_name: &str,
    locks: [&str; 2],
    barrier: Arc<Barrier>,
) -> Result<bool> {
    let client = Client::connect(url).name(client_name).await?;
    let first = client.lock(locks[0]).await?;
    barrier.wait().await;
    let second = client.lock(locks[1]).await?;
    let was_lost = timeout(Duration::from_secs(1), first.lost()).await.is_ok();
    drop(first);
    second.unlock().await?;
    client.close().await;
    Ok(was_lost)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sentinel_addresses_leave_room_for_the_totals() -> Result {
    let group = Group::start(1).await;
    let dashboard = Dashboard::start(&group.url()).await?;
    // The header has the totals only while something is wrong.
    let barrier = Arc::new(Barrier::new(2));
    for (name, locks) in [("payments", ["a", "b"]), ("returns", ["b", "a"])] {
        spawn(acquire_both(group.url(), name, locks, barrier.clone()));
    }
    let browser = dashboard.open("/").await?;
    browser.wait_for("header", "2 locks held").await?;
    browser.evaluate("document.body.style.width = '900px'").await?;
    let is_cut = async |text: &str| {
        let expression = format!(
            "[...document.querySelectorAll('header span')]
                .some(it => it.textContent.includes({text:?}) && it.scrollWidth > it.clientWidth)"
        );
        browser.evaluate(&expression).await
    };
    let (addresses, totals) = (is_cut("127.0.0.1").await?, is_cut("2 locks held").await?);
    browser.close().await?;
    assert_eq!(addresses, true, "the header has room for everything");
    assert_eq!(totals, false, "the totals are cut off");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn shows_a_deadlock_and_breaks_it_after_confirmation() -> Result {
    let server = Server::start();
    let dashboard = Dashboard::start(&server.url()).await?;
    let barrier = Arc::new(Barrier::new(2));
    let start = |name, locks| spawn(acquire_both(server.url(), name, locks, barrier.clone()));
    let payments = start("payments", ["order", MARKUP_NAME]);
    let returns = start("returns", [MARKUP_NAME, "order"]);

    let browser = dashboard.open("/#/order").await?;
    browser.wait_for("#verdict", "Deadlock").await?;
    for label in ["payments", "returns", MARKUP_NAME] {
        browser.wait_for("#rings", label).await?;
    }
    let images = browser.evaluate("document.images.length").await?;
    assert_eq!(images, 0, "lock names must be escaped");
    // The charts appear only after 20 s, so this supplies a history in which the handoffs stop.
    let wait_time = "(past = [[900, 5], [0, 0]], trends = ['falling', 'falling'], drawTop(), \
        document.querySelector('#past figure').textContent)";
    let wait_time = browser.evaluate(wait_time).await?.to_string();
    assert!(
        wait_time.contains("still waiting") && !wait_time.contains("0ms"),
        "{wait_time}"
    );

    browser.click("#holds button").await?;
    browser.wait_for("#ask", "payments loses the lock now.").await?;
    browser.wait_for("#ask", "returns is waiting, and may acquire it.").await?;
    assert!(
        !payments.is_finished() && !returns.is_finished(),
        "released before confirmation"
    );
    browser.click_deliberately("#yes").await?;
    assert!(!with_timeout("returns to finish", returns).await??);
    assert!(with_timeout("payments to finish", payments).await??);
    browser.wait_for("#verdict", "Nothing is stuck").await?;
    browser.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn shows_a_killed_holder_as_unresponsive() -> Result {
    let fixture = Fixture::new().await?;
    let url = fixture.server.url();
    let dashboard = Dashboard::start(&url).await?;
    let args = format!("run --url {url}?name=report&lease=20s export -- echo ready; sleep 1000");
    let holder = fixture.start(&args).await?;
    let browser = dashboard.open("/#/export").await?;
    browser.wait_for("#holds", "report").await?;
    holder.signal("KILL");
    browser.wait_for("#state", "Holder unresponsive").await?;
    browser.wait_for("#none", "No locks yet").await?;
    browser.close().await
}

/// Semaphore permits have no task or owner to distinguish them by.
#[tokio::test]
#[ignore = "needs Redis"]
async fn distinguishes_clients_with_the_same_name() -> Result {
    let server = Server::start();
    let dashboard = Dashboard::start(&server.url()).await?;
    let connect = || Client::connect(server.url()).name("web");
    let clients = [connect().await?, connect().await?];
    let _permits = try_join_all(clients.map(|client| client.semaphore("api", 2).lock())).await?;
    let browser = dashboard.open("/#/api").await?;
    browser.wait_for("#holds li:last-child", "web #").await?;
    assert!(!browser.has_text("#holds", "null").await?);
    browser.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn names_the_client_of_each_owner_and_leaves_caches_out_of_waits() -> Result {
    let server = Server::start();
    let url = server.url() + "?namespace=shop";
    let dashboard = Dashboard::start(&url).await?;
    let connect = async |n| Client::connect(&url).name(format!("host-{n}")).await;
    let hosts = [connect(1).await?, connect(2).await?, connect(3).await?];
    let acquire = |host: usize, request: u32, name| {
        let (owner, lock) = (
            Owner::from(format!("request-{request}")),
            hosts[host].lock(name),
        );
        spawn(async move { owner.scope(lock).await })
    };
    let _account = acquire(0, 1001, "account").await??;
    // The owner that waits on host-2 holds this on host-3.
    let _basket = acquire(2, 1002, "basket").await??;
    let cache = hosts[1].cache::<u32>("prices", 10);
    cache.get("boots", async { Ok::<_, LockError>(80) }).await?;
    let motd = hosts[0].rw_lock("motd").cached();
    motd.get(async { Ok::<_, LockError>(0) }).await?;
    for (host, request) in [(1, 1002), (2, 1003)] {
        acquire(host, request, "account");
        wait_for_waiters(&hosts[0], "account", host).await;
    }

    let browser = dashboard.open("/#/account").await?;
    browser.wait_for("#source", "namespace shop").await?;
    browser.wait_for("#holds", "host-1").await?;
    browser.wait_for("#queue li:first-child", "host-2").await?;
    browser.wait_for("#queue li:last-child", "host-3").await?;
    browser.wait_for("#list", " waits for account").await?;
    browser.wait_for("#list", "1 cached key · host-2").await?;
    browser.wait_for("body", "2 locks held, 2 waiters").await?;
    browser.wait_for("#list", "motd").await?;
    assert!(!browser.has_text("#list", "motd:*").await?);
    assert!(!browser.has_text("#list", "host-2 waits").await?);
    browser.click("#holds button").await?;
    browser
        .wait_for(
            "#ask",
            "host-1 loses the lock now.Any of 2 waiters may acquire it.",
        )
        .await?;
    browser.close().await?;

    let overview = dashboard.get("/overview").await?;
    assert!(!overview.body.contains("request-100"), "{}", overview.body);
    Ok(())
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn releases_a_lock_on_a_backend_without_leases() -> Result {
    let server = support::service::Service::zookeeper();
    // A new JVM is slow to answer beside a browser that is starting.
    let client =
        client_support::clients::connect_patiently(Client::connect(server.url()).name("report"))
            .await;
    let guard = client.lock("export").await?;
    let dashboard = Dashboard::start(&server.url()).await?;
    let browser = dashboard.open("/#/export").await?;
    browser.wait_for("#holds", "report").await?;
    assert!(!browser.has_text("#holds", "NaN").await?);
    browser.click("#holds button").await?;
    browser.wait_for("#ask", "report loses the lock now.").await?;
    browser.click_deliberately("#yes").await?;
    with_timeout("the lock to be lost", guard.lost()).await;
    browser.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn scans_and_renders_many_locks_incrementally() -> Result {
    let server = Server::start();
    let dashboard = Dashboard::start(&server.url()).await?;
    // Renewals would compete with the browser, and count as script calls.
    let client = Client::connect(server.url() + "?lease=1h").await?;
    // Names without a colon are not folded, so each has a row.
    let acquire_batch =
        |batch| client.lock_all((0..100).map(|n| format!("cart-{batch}-{n}"))).lock();
    let _guards = try_join_all((0..100).map(acquire_batch)).await?;
    let calls_before = server.script_calls();

    let browser = dashboard.open("/").await?;
    browser.wait_for("#why", "10,000 locks held").await?;
    let rows = browser.evaluate("document.querySelectorAll('#list .row').length").await?;
    assert!(rows.as_u64().is_some_and(|rows| rows < 100), "{rows}");
    let stats = server.connection().ok(&["INFO", "commandstats"]).text();
    let scans = stats
        .split_once("cmdstat_scan:calls=")
        .and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
    // SCAN returns about 1,000 keys per call, and the script then reads 100 locks per call.
    assert!(server.script_calls() - calls_before >= 100, "{stats}");
    assert!(
        scans >= Some(10) && !stats.contains("cmdstat_keys:"),
        "{stats}"
    );
    browser.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn counts_every_handoff() -> Result {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let (sender, mut waits) = unbounded_channel();
    let observer =
        spawn(Client::connect(server.url()).hand_overs(move |wait| _ = sender.send(wait)));
    let dashboard = Dashboard::start(&server.url()).await?;
    eventually("both subscriptions", || {
        server.clients().iter().filter(|client| client["psub"] == "1").count() == 2
    })
    .await;

    let lock = client.fair_lock("a");
    let guard = lock.lock().await?;
    let started = Instant::now();
    let waiters: Vec<_> = (0..3).map(|_| spawn(lock.lock())).collect();
    wait_for_waiters(&client, "a", 3).await;
    guard.unlock().await?;
    for waiter in waiters {
        waiter.await??.unlock().await?;
        let wait = with_timeout("the handoff", waits.recv()).await;
        assert!(
            wait.is_some_and(|wait| !wait.is_zero() && wait < started.elapsed()),
            "{wait:?}"
        );
    }
    assert!(waits.is_empty());
    observer.abort();

    with_timeout("three handoffs in the chart data", async {
        loop {
            let response = dashboard.get("/locks").await?;
            let mut body: Value = serde_json::from_str(&response.body)?;
            let buckets: Vec<[u64; 2]> = serde_json::from_value(body["past"].take())?;
            if buckets.iter().map(|[_mean_wait_ms, count]| count).sum::<u64>() == 3 {
                return Ok(());
            }
        }
    })
    .await
}

/// Observing handoffs needs a pattern subscription.
#[tokio::test]
#[ignore = "needs Redis"]
async fn handoffs_cannot_be_observed_on_postgres() -> Result {
    let socket = closed_port()?;
    let url = format!("postgres://{}", socket.local_addr()?);
    let result = Client::connect(url).hand_overs(drop).await;
    assert!(result.is_err_and(|error| error.to_string().contains("Redis")));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn shows_nested_runs_caches_kept_holds_and_labels() -> Result {
    let fixture = Fixture::new().await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let client = Client::connect(fixture.server.url()).name("web").await?;
    let cache = client.cache::<u32>("prices", 5000);
    for key in 0..5000 {
        let load = async { Ok::<_, LockError>(key) };
        cache.get(&key.to_string(), load).await?;
    }
    let nightly = fixture.client.lock("nightly").await?;
    nightly.keep_for(Duration::from_secs(3600)).await?;
    let _guard = client.lock("invoice").label(MARKUP_NAME).await?;
    let _runs = fixture.start_deadlock().await?;

    let browser = dashboard.open("/#/prices:42").await?;
    browser.wait_for("#verdict", "Deadlock").await?;
    for text in ["5,000 cached keys · web", "(kept)", MARKUP_NAME] {
        browser.wait_for("#list", text).await?;
    }
    browser.wait_for("#holds", "5,000 keys").await?;
    for condition in [
        "document.querySelectorAll('#list .row').length === 5",
        "document.querySelector('#holds button').hidden",
        "!document.images.length && !/NaN|undefined/.test(document.body.innerText)",
    ] {
        assert_eq!(browser.evaluate(condition).await?, true, "{condition}");
    }
    browser.close().await?;

    let overview = dashboard.get("/overview").await?;
    assert!(overview.body.len() < 10_000, "{}", overview.body.len());
    let all = dashboard.get("/locks").await?;
    let all: Value = serde_json::from_str(&all.body)?;
    assert!(all["locks"].as_array().is_some_and(|it| it.len() > 5000));
    assert_eq!(
        all["deadlocks"][0]["cycle"].as_array().map(Vec::len),
        Some(2)
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ring_tells_similar_names_apart_and_shows_labels() -> Result {
    const FAMILY: &str = "👨‍👩‍👧";
    let server = Server::start();
    let client = Client::connect(server.url()).name("billing").await?;
    let name = |n: usize| format!("customer:100{}:invoice", n % 3 + 1);
    let label = |n| format!("monthly run {n}");
    let barrier = Arc::new(Barrier::new(3));
    for n in 0..3 {
        let [own, next] = [n, n + 1].map(|it| client.lock(name(it)).label(label(n)));
        let barrier = barrier.clone();
        spawn(async move {
            let _own = own.await?;
            barrier.wait().await;
            next.await
        });
    }
    let dashboard = Dashboard::start(&server.url()).await?;
    let page = dashboard.open("/").await?;
    for n in 0..3 {
        page.wait_for("#rings", &label(n)).await?;
    }
    let texts = "[...document.querySelectorAll('#rings a text')].map(it => it.textContent)";
    let texts = page.evaluate(texts).await?.to_string();
    assert!(
        ["1001", "1002", "1003"].iter().all(|it| texts.contains(it)),
        "{texts}"
    );

    let families = page.evaluate(&format!("shorten(['a' + '{FAMILY}'.repeat(9)], 4)[0]")).await?;
    assert_eq!(families, format!("a{FAMILY}{FAMILY}…"));
    // These differ in two places, which no single cut can show.
    let distinct = "new Set(shorten(['a1', 'a2', 'b1', 'b2'].map(it => it[0] + '-'.repeat(30) + it[1]), 14)).size";
    assert_eq!(page.evaluate(distinct).await?, 4);
    page.close().await
}
