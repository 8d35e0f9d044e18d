//! `lockwright release`.

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::Client;
use support::proxy::{Fault, Proxy};
use tokio::spawn;

use crate::Result;
use crate::harness::Fixture;
use crate::harness::terminal::Terminal;

#[tokio::test]
#[ignore = "needs Redis"]
async fn requires_a_held_lock_and_confirmation() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    fixture.run("release b").await?.assert_error(1, r#"lock "b" is not held"#);
    fixture.run("release a").await?.assert_error(125, "--yes");
    assert!(guard.is_held());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn terminates_the_holders_command() -> Result {
    let fixture = Fixture::new().await?;
    let holder = fixture.start("run a -- echo ready; sleep 1000").await?;
    fixture
        .run("release a --yes")
        .await?
        .assert_stdout("holds")
        .assert_error(0, r#"released lock "a""#);
    holder.wait().await?.assert_error(123, "force-released");
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn spares_a_holder_that_acquired_during_the_prompt() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("b").await?;
    let mut terminal = Terminal::start(&fixture, r#"exec "$PROGRAM" release b"#)?;
    terminal.wait_for("[y/N]").await?;
    guard.unlock().await?;
    let next = fixture.client.lock("b").await?;
    terminal.press("y\n").await?;
    terminal.wait_for("already released").await?;
    terminal.wait_for("code 1\r").await?;
    Ok(next.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn name_with_a_wildcard_is_released_without_a_scan() -> Result {
    let fixture = Fixture::new().await?;
    let similar = fixture.client.lock("ab").await?;
    let _guard = fixture.client.lock("a*").await?;
    fixture.run("release a* --yes").await?.assert_error(0, r#"released lock "a*""#);
    assert_eq!(fixture.server.command_calls(&["scan"]), 0);
    Ok(similar.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_reply_leaves_the_outcome_open_and_names_the_holder() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    let next = Client::connect(fixture.server.url()).name("next").await?;
    let _waiter = spawn(next.lock("a").lock());
    wait_for_waiters(&fixture.client, "a", 1).await;
    let proxy = Proxy::to(fixture.server.port());
    let ticket = &fixture.client.inspect("a").await?[0].holders[0].ticket;
    proxy.inject(ticket, Fault::TruncateReply(0), usize::MAX);

    let outcome = fixture
        .run(&format!(
            "release a --yes --url {}?unavailable_after=4s",
            proxy.url()
        ))
        .await?;
    outcome.assert_error(125, r#"lock "a" may or may not have been released"#);
    outcome.assert_error(125, "It is now held by next");
    assert!(!outcome.stderr.contains("retry later"), "{outcome:?}");
    Ok(())
}
