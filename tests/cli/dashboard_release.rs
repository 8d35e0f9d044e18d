//! What the dashboard says before and after a release.

use client_support::clients::wait_for_waiters;
use lockwright::Client;
use support::proxy::{Fault, Proxy};
use support::time::with_timeout;
use tokio::spawn;

use crate::Result;
use crate::harness::Fixture;
use crate::harness::dashboard::Dashboard;

#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_reply_leaves_the_outcome_open_and_names_the_holder() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let next = Client::connect(fixture.server.url()).name("next").await?;
    let _waiter = spawn(next.lock("a").lock());
    wait_for_waiters(&fixture.client, "a", 1).await;
    let proxy = Proxy::to(fixture.server.port());
    let ticket = &fixture.client.inspect("a").await?[0].holders[0].ticket;
    proxy.inject(ticket, Fault::TruncateReply(0), usize::MAX);

    let dashboard = Dashboard::start(&proxy.url()).await?;
    let page = dashboard.open("/#/a").await?;
    page.wait_for("#holds", "web-3").await?;
    page.click("#holds button").await?;
    page.click_deliberately("#yes").await?;
    with_timeout("the lock to be lost", guard.lost()).await;
    page.wait_for("#said", "released").await?;
    let text = page.visible_text("#said").await?;
    assert!(
        text.contains("a may or may not have been released") && !text.contains("retry"),
        "{text}"
    );
    page.wait_for("#said", "It is now held by next.").await?;
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn only_the_dashboards_own_error_says_that_nothing_was_released() -> Result {
    let mut fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/#/a").await?;
    page.wait_for("#holds", "web-3").await?;
    let gateway = r#"(window.direct = fetch, window.fetch = (url, options) => url.startsWith('release')
        ? Promise.resolve(Response.json({ error: 'upstream closed' }, { status: 502 })) : direct(url, options), 0)"#;
    page.evaluate(gateway).await?;
    page.click("#holds button").await?;
    page.click_deliberately("#yes").await?;
    page.wait_for("#said", "released").await?;
    assert!(page.has_text("#said", "may or may not").await?);
    page.wait_for("#said", "It is now held by web-3.").await?;

    page.evaluate("(window.fetch = direct, 0)").await?;
    fixture.server.kill();
    page.click_deliberately("#holds button").await?;
    page.click_deliberately("#yes").await?;
    page.wait_for("#said", "Not released: the lock backend is unavailable").await?;
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn contended_lock_of_a_large_run_has_a_row_and_mentions_the_others() -> Result {
    let fixture = Fixture::new().await?;
    let names = Vec::from_iter((1..=400).map(|n| format!("shard:{n}"))).join(" ");
    let _run = fixture
        .start(&format!(
            "run --lease 1h --all-names {names} -- echo ready; exec sleep 1000"
        ))
        .await?;
    spawn(fixture.client.lock("shard:400").lock());
    wait_for_waiters(&fixture.client, "shard:400", 1).await;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    page.wait_for("#why", "400 locks held, 1 waiter").await?;
    let rows = page.visible_text("#list").await?;
    assert!(
        rows.contains("shard:400") && rows.contains("399 locks"),
        "{rows}"
    );

    page.click("#list .row:has([title='shard:400'])").await?;
    page.click("#holds button").await?;
    page.wait_for("#ask", "It also holds 399 other locks, such as shard:").await?;
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn dialog_does_not_promise_the_lock_to_the_first_waiter() -> Result {
    let fixture = Fixture::new().await?;
    let _guards = [
        fixture.client.lock("a").await?,
        fixture.client.lock("b").await?,
    ];
    let connect = |name| Client::connect(fixture.server.url()).name(name);
    let (first, second) = (connect("first").await?, connect("second").await?);
    spawn(first.lock_all(["a", "b"]).lock());
    wait_for_waiters(&fixture.client, "a", 1).await;
    spawn(second.lock("a").lock());
    wait_for_waiters(&fixture.client, "a", 2).await;

    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/#/a").await?;
    page.wait_for("#queue", "second").await?;
    page.click("#holds button").await?;
    page.wait_for("#ask", "Any of 2 waiters may acquire it.").await?;
    let text = page.visible_text("#ask").await?;
    assert!(!text.contains("first"), "{text}");
    assert!(text.contains("It also holds b."), "{text}");
    assert!(
        text.contains("The next holder's work may overlap"),
        "{text}"
    );
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn one_of_several_readers_can_be_released_alone() -> Result {
    let fixture = Fixture::new().await?;
    let hung = Client::connect(fixture.server.url()).name("hung").await?;
    let hung = hung.rw_lock("catalog").read().await?;
    let healthy = fixture.client.rw_lock("catalog").read().await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/#/catalog").await?;
    page.wait_for("#lock", "2 readers").await?;
    page.click("#holds button[aria-label='Release hung']").await?;
    page.wait_for(
        "#ask",
        "hung loses the lock now.The lock stays held by 1 other reader.",
    )
    .await?;
    spawn(fixture.client.rw_lock("catalog").write().lock());
    let warning =
        "If the remaining readers release it, a writer's work may overlap until hung is notified.";
    page.wait_for("#ask", warning).await?;
    assert!(!page.has_text("#ask", "next holder").await?);
    page.click_deliberately("#yes").await?;
    with_timeout("the lock to be lost", hung.lost()).await;
    page.wait_for("#list", "web-3 (read)").await?;
    page.close().await?;
    Ok(healthy.unlock().await?)
}
