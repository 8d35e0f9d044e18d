//! `lockwright release`.

use client_support::clients::wait_until_no_locks;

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
