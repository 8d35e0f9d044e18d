//! Write errors on stdout and stderr, for all subcommands.

use std::fs::File;

use crate::Result;
use crate::harness::{Fixture, Outcome};

#[tokio::test]
#[ignore = "needs Redis"]
async fn closed_stdout_exits_quietly() -> Result {
    let fixture = Fixture::new().await?;
    for args in ["completions bash", "ls --watch --json"] {
        let mut child = fixture.command(args).spawn()?;
        drop(child.stdout.take());
        assert_eq!(Outcome::of(child).await?.assert_code(0).stderr, "");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn closed_stderr_preserves_the_exit_code() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    let mut child = fixture.command("run a --wait 0 -- :").spawn()?;
    drop(child.stderr.take());
    Outcome::of(child).await?.assert_code(124);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn full_disk_is_an_error() -> Result {
    let fixture = Fixture::new().await?;
    let full = File::options().write(true).open("/dev/full")?;
    let child = fixture.command("completions bash").stdout(full).spawn()?;
    Outcome::of(child).await?.assert_error(125, "No space left");
    Ok(())
}
