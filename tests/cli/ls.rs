//! `lockwright ls`.

use crate::Result;
use crate::harness::Fixture;
use crate::harness::terminal::{CTRL_C, Terminal};

#[tokio::test]
#[ignore = "needs Redis"]
async fn fails_if_no_lock_matches() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    fixture
        .run("ls order:*")
        .await?
        .assert_error(1, r#"no active lock matches "order:*""#);
    fixture
        .run("ls order:* --json")
        .await?
        .assert_code(1)
        .assert_stdout("[]");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn watch_works_in_a_terminal_of_unknown_size() -> Result {
    let fixture = Fixture::new().await?;
    let mut terminal = Terminal::start(&fixture, r#"exec "$PROGRAM" ls --watch"#)?;
    terminal.wait_for("holds").await?;
    terminal.press(CTRL_C).await?;
    terminal.wait_for("code 130").await
}
