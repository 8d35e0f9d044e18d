//! What an outage logs.

use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use support::logs;
use support::proxy::Proxy;
use support::server::Server;
use support::time::eventually;
use tokio::time::sleep;

use crate::{Result, SECOND, lines_with};

#[tokio::test(start_paused = true)]
async fn outage_logs_the_connection_each_lost_guard_and_summaries() -> Result {
    let _collecting = logs::collect();
    let client = Client::connect("memory://").await?;
    let _guards = try_join_all((0..100).map(|n| client.lock(n.to_string()).lock())).await?;
    client.faults()?.start_outage();
    sleep(60 * SECOND).await;
    client.faults()?.end_outage();
    sleep(20 * SECOND).await;

    assert_eq!(lines_with("lost the connection").len(), 1);
    assert_eq!(lines_with("connected to the lock backend").len(), 1);
    assert_eq!(lines_with("the lock is lost").len(), 100);
    let warnings = lines_with("WARN");
    assert!(warnings.len() < 110, "{warnings:#?}");
    let count = |line: &String| line.rsplit_once("count=").unwrap().1.parse::<u32>().unwrap();
    let releases = lines_with("release failed");
    assert_eq!(
        releases.iter().map(count).sum::<u32>(),
        100,
        "{releases:#?}"
    );
    assert!(lines_with("renewal failed").iter().map(count).sum::<u32>() > 1000);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn no_renewal_is_reported_after_the_loss() -> Result {
    for lease in [5, 20, 30] {
        let _collecting = logs::collect();
        let client = Client::connect("memory://").lease(lease * SECOND).await?;
        let _guard = client.lock("a").await?;
        client.faults()?.start_outage();
        sleep(60 * SECOND).await;

        let lines = logs::thread_lines();
        let last = |text| lines.iter().rposition(|line| line.contains(text)).expect(text);
        assert!(
            last("renewal failed") < last("the lock is lost"),
            "{lines:#?}"
        );
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failed_renewal_names_the_cache_instead_of_its_internal_locks() -> Result {
    // With a lease this long, a cache has no volume lease.
    for lease in [6, 600] {
        let _collecting = logs::collect();
        let client = Client::connect("memory://").await?;
        let prices = client.cache("eu:prices", 8).lease(lease * SECOND);
        prices.get("pen", async { anyhow::Ok(1) }).await?;
        prices.invalidate_locally("pen");
        client.faults()?.start_outage();
        sleep(lease * SECOND).await;

        let warnings = lines_with("renewal failed");
        let names_cache = |line: &String| line.contains(r#"lock="eu:prices:*""#);
        assert!(
            !warnings.is_empty() && warnings.iter().all(names_cache),
            "{warnings:#?}"
        );
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn no_release_is_reported_after_the_reconnect() -> Result {
    let _collecting = logs::collect();
    let client = Client::connect("memory://").await?;
    let guards = [client.lock("a").await?, client.lock("b").await?];
    client.faults()?.start_outage();
    drop(guards);
    sleep(15 * SECOND).await;
    client.faults()?.end_outage();
    sleep(30 * SECOND).await;

    let lines = logs::thread_lines();
    let last = |text| lines.iter().rposition(|line| line.contains(text)).expect(text);
    assert!(
        last("release failed") < last("connected to the lock backend"),
        "{lines:#?}"
    );
    Ok(())
}

/// Docker kills a container 10 s after SIGTERM.
#[tokio::test(start_paused = true)]
async fn close_in_an_outage_says_why_it_waits_and_gives_up_early() -> Result {
    let _collecting = logs::collect();
    let client = Client::connect("memory://").await?;
    let _guard = client.lock("a").await?;
    client.faults()?.start_outage();
    let started = tokio::time::Instant::now();
    tokio::join!(client.close(), async {
        sleep(2 * SECOND).await;
        assert_eq!(lines_with("closing: waiting for the backend").len(), 1);
    });
    assert_eq!(started.elapsed().as_secs(), 5);
    assert_eq!(lines_with("closed without a reply").len(), 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn disconnect_and_reconnect_are_logged_once() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let _collecting = logs::collect();
    let client = Client::connect(proxy.url()).await?;
    proxy.refuse(true);
    proxy.disconnect();
    for _ in 0..2 {
        assert!(client.ping().await.is_err());
    }
    proxy.refuse(false);
    eventually("the reconnect", || !lines_with("INFO").is_empty()).await;

    let lines = lines_with("lockwright::connection");
    let address = format!("127.0.0.1:{}", proxy.port());
    assert!(
        matches!(&lines[..], [down, up] if down.starts_with("WARN") && up.starts_with("INFO")),
        "{lines:#?}"
    );
    assert!(lines.iter().all(|line| line.contains(&address)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn work_runs_inside_the_hold_span() -> Result {
    let _collecting = logs::collect();
    let client = Client::connect("memory://").await?;
    let work = async || {
        tracing::info_span!("before").in_scope(|| {});
        sleep(SECOND).await;
        tracing::info_span!("after").in_scope(|| {});
        Ok::<_, LockError>(())
    };
    client.lock("a").call(|_| work()).await?;
    client.lock("a").await?.run(work()).await??;
    tracing::info_span!("outside").in_scope(|| {});

    let lines = lines_with("INFO");
    let is_inside = |line: &&String| line.contains("< DEBUG hold lock=\"a\" token=");
    assert_eq!(lines.iter().take_while(is_inside).count(), 4, "{lines:#?}");
    assert_eq!(lines[4..], ["INFO outside"]);
    Ok(())
}

#[test]
fn blocking_work_runs_inside_the_hold_span() -> Result {
    let _collecting = logs::collect();
    let client = lockwright::block_on(Client::connect("memory://"))?;
    client.lock("a").blocking_call(|_| {
        tracing::info_span!("work").in_scope(|| {});
        Ok::<_, LockError>(())
    })?;
    assert_eq!(lines_with("INFO work < DEBUG hold lock=\"a\"").len(), 1);
    Ok(())
}
