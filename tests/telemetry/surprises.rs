//! Warnings about settings and names that are valid, but probably not meant.

use lockwright::{Client, Config};
use serde_json::json;
use support::logs;
use tokio::time::sleep;

use crate::{Result, SECOND, lines_with};

#[tokio::test]
async fn large_duration_without_a_unit_keeps_its_meaning_and_warns() -> Result {
    let file =
        |lease| serde_json::from_value::<Config>(json!({ "url": "memory://", "lease": lease }));
    for connect in [
        Client::connect("memory://?lease=30000"),
        file(json!(30000))?.connect(),
        file(json!("30000"))?.connect(),
    ] {
        let _collecting = logs::collect();
        let guard = connect.lazy()?.lock("a").await?;
        assert!(guard.remaining() > 8 * 3600 * SECOND);
        let warnings = lines_with("WARN");
        assert!(
            matches!(&warnings[..], [it] if it.contains("means 8h 20m") && it.contains("30000ms")),
            "{warnings:?}"
        );
    }

    let _collecting = logs::collect();
    let mut changed = file(json!(30000))?;
    changed.lease = Some(30 * SECOND);
    for connect in [
        Client::connect("memory://?lease=999"),
        Client::connect("memory://?lease=30000s"),
        Client::connect("memory://?lease=30000").lease(30 * SECOND),
        file(json!(30000))?.connect().lease(30 * SECOND),
        changed.connect(),
    ] {
        connect.await?;
    }
    assert_eq!(lines_with("WARN"), [""; 0]);
    Client::connect("memory://?unavailable_after=1000").await?;
    assert_eq!(
        lines_with("`unavailable_after` is 1000 without a unit").len(),
        1
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn acquire_timeout_in_a_url_is_ignored_with_one_warning() -> Result {
    for query in [
        "acquire_timeout=1s",
        "acquireTimeout=1000&acquire-timeout=1",
    ] {
        let _collecting = logs::collect();
        let client = Client::connect(format!("memory://?{query}")).await?;
        let guard = client.lock("a").await?;
        let waiter = tokio::spawn(client.lock("a").lock());
        sleep(2 * SECOND).await;
        drop(guard);
        waiter.await??.unlock().await?;
        let warnings = lines_with("WARN");
        assert!(
            matches!(&warnings[..], [it] if it.contains("`acquire_timeout`")
                && it.contains("`Lock::timeout`")),
            "{warnings:?}"
        );
    }

    let _collecting = logs::collect();
    Client::connect("memory://?idle_timeout=1s").await?;
    assert_eq!(lines_with("WARN"), [""; 0]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn try_call_says_when_only_a_cache_is_in_the_way() -> Result {
    let _collecting = logs::collect();
    let connect = |name| Client::connect("memory://same-name").name(name);
    let (web, worker) = (connect("web").await?, connect("worker").await?);
    let orders = web.cache("order", 8);
    orders.get("42", async { anyhow::Ok(1) }).await?;
    let _running = web.lock("order:43").await?;
    for name in ["order:43", "order:42"].repeat(8) {
        let skipped = worker.lock(name).try_call(async |_| anyhow::Ok(())).await?;
        assert_eq!(skipped, None);
        sleep(SECOND).await;
    }
    let warnings = lines_with("WARN");
    assert!(
        matches!(&warnings[..], [it] if it.contains("a cache holds")
            && it.contains(r#"lock="order:42" holder="web-"#)),
        "{warnings:?}"
    );
    Ok(())
}
