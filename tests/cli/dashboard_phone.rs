//! The dashboard on a narrow touch screen.

use client_support::clients::wait_for_waiters;
use lockwright::Client;
use support::server::Server;
use support::time::with_timeout;
use tokio::spawn;

use crate::Result;
use crate::harness::Fixture;
use crate::harness::browser::Browser;
use crate::harness::dashboard::Dashboard;

const IS_ASKING: &str = "document.querySelector('#ask').open";

async fn open_on_phone(dashboard: &Dashboard, path: &str) -> Result<Browser> {
    let page = dashboard.open(path).await?;
    page.become_phone().await?;
    Ok(page)
}

/// Which buttons overlap depends on the fonts, so each second tap aims at the worst one.
#[tokio::test]
#[ignore = "needs Redis"]
async fn double_tap_neither_confirms_nor_asks_again() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let next = Client::connect(fixture.server.url()).name("next").await?;
    let _waiter = spawn(next.lock("a").lock());
    wait_for_waiters(&fixture.client, "a", 1).await;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = open_on_phone(&dashboard, "/").await?;
    page.wait_for("#list", "web-3").await?;
    // The charts appear with their second sample, and push the list down.
    page.wait_until_shown("#past").await?;
    let (release, confirm) = (
        async || page.center_of("#holds button").await,
        async || page.center_of("#yes").await,
    );

    page.double_tap(page.center_of("#list .row").await?, release).await?;
    assert_eq!(
        page.evaluate(IS_ASKING).await?,
        false,
        "after opening the lock"
    );
    page.double_tap(release().await?, confirm).await?;
    assert_eq!(page.evaluate(IS_ASKING).await?, true, "after Release");
    assert!(guard.is_held());
    page.double_tap(confirm().await?, release).await?;
    assert_eq!(
        page.evaluate(IS_ASKING).await?,
        false,
        "after the confirmation"
    );
    with_timeout("the lock to be lost", guard.lost()).await;
    page.close().await
}

async fn assert_fits(page: &Browser, step: &str) -> Result {
    let too_wide = "[...document.querySelectorAll('html, #top, #lock, #ask, #said, #none')]
        .filter(it => it.scrollWidth > Math.min(390, it.clientWidth)).map(it => it.id || 'page').join()";
    assert_eq!(page.evaluate(too_wide).await?, "", "{step}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn long_names_wrap() -> Result {
    let fixture = Fixture::new().await?;
    let name = format!("upload:{}", "0123456789".repeat(50));
    let holder = fixture
        .start(&format!(
            "run --lease 1h {name} -- echo ready; exec sleep 1000"
        ))
        .await?;
    let (own, wanted) = (fixture.client.lock("a"), fixture.client.lock(&name));
    spawn(async move {
        let _own = own.await?;
        wanted.await
    });
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = open_on_phone(&dashboard, "/#/a").await?;
    page.wait_for("#holds a", &name).await?;
    assert_fits(&page, "a link").await?;
    page.click("#shut").await?;
    page.search(&format!("{name}!")).await?;
    assert_fits(&page, "a search").await?;
    page.search("").await?;

    // A lock stalls only after a minute, so this marks it in each response.
    let stall = "(take = (read => data => { for (const it of data.locks) it.status = 'stalled'; read(data) })(take), 0)";
    page.evaluate(stall).await?;
    page.wait_for("#why", &name).await?;
    assert_fits(&page, "the summary").await?;
    page.evaluate(&format!("go({name:?})")).await?;
    page.click("#holds button").await?;
    assert_fits(&page, "the dialog").await?;
    page.click_deliberately("#yes").await?;
    page.wait_for("#said", &name).await?;
    assert_fits(&page, "the result").await?;
    holder.wait().await?.assert_code(123);
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn panel_warns_of_an_outage_and_shows_no_lease() -> Result {
    let mut fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = open_on_phone(&dashboard, "/#/a").await?;
    page.wait_for("#holds", "lease").await?;
    fixture.server.kill();
    page.wait_for("#verdict", "No response").await?;
    let text = page.visible_text("#lock").await?;
    assert!(
        text.contains("Showing the last known state")
            && !text.contains(" lease")
            && !text.contains("\nlease"),
        "{text}"
    );
    assert_eq!(
        page.evaluate("getComputedStyle(document.querySelector('#lock')).opacity")
            .await?,
        "1"
    );
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn header_shows_the_server_the_namespace_and_read_only() -> Result {
    let server = Server::start();
    let namespace = "n".repeat(64);
    let mut command = Dashboard::command(&server.url(), "127.0.0.1:0");
    let dashboard =
        Dashboard::start_with(command.args(["--read-only", "--namespace", &namespace])).await?;
    let page = open_on_phone(&dashboard, "/").await?;
    page.wait_for("#none", "No locks yet").await?;
    let text = page.visible_text("header").await?;
    for expected in [&server.port().to_string(), &namespace, "read-only"] {
        assert!(text.contains(expected), "{text}");
    }
    assert_fits(&page, "the header").await?;
    page.close().await
}
