//! `lockwright run` with the arguments of `flock`.

use crate::Result;
use crate::harness::{Fixture, Outcome};

async fn run(fixture: &Fixture, args: &[&str]) -> Result<Outcome> {
    Outcome::of(fixture.command("run").args(args).env_remove("SHELL").spawn()?).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn command_needs_no_separator_after_one_name() -> Result {
    let fixture = Fixture::new().await?;
    let print_name = "echo $LOCKWRIGHT_NAME";
    for (args, output) in [
        (
            &["-n", "./a.lock", "timeout", "50", "echo", "ran"][..],
            "ran",
        ),
        (
            &["-n", "./a.lock", "sh", "-c", "echo $0", "--cron"],
            "--cron",
        ),
        (
            &["-xn", "./a.lock", "-c", "MODE=live printenv MODE"],
            "live",
        ),
        (&["--nb", "-e", "a", "--command", print_name], "a"),
        (
            &["a", "-w", "5", "echo", "-q", "--url", "--help"],
            "-q --url --help",
        ),
        // With a separator, every word before it is still a name or an option.
        (&["a", "sh", "-n", "--", "sh", "-c", print_name], "a, sh"),
    ] {
        assert_eq!(
            run(&fixture, args).await?.assert_code(0).stdout.trim_end(),
            output
        );
    }
    let mut with_shell = fixture.command("run a -c script");
    let outcome = Outcome::of(with_shell.env("SHELL", "echo").spawn()?).await?;
    outcome.assert_stdout("-c script");

    let _busy = fixture.client.lock("a").await?;
    run(&fixture, &["-xn", "a", "true"]).await?.assert_error(124, "is held");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ambiguous_forms_are_refused() -> Result {
    let fixture = Fixture::new().await?;
    let redisson = format!("--url=redisson://127.0.0.1:{}", fixture.server.port());
    for (args, message) in [
        (&["-n", "9"][..], "<COMMAND>"),
        (&["a", "-c", "echo ran", "echo"], "cannot be used with"),
        (
            &["a", "sh", "-c", "echo ran", "--", "echo"],
            "cannot be used with",
        ),
        (&["-xs", "a", "echo"], "cannot be used with"),
        (&[&redisson, "-x", "a", "echo"], "use --write"),
    ] {
        let outcome = run(&fixture, args).await?;
        outcome.assert_error(125, message);
        assert_eq!(outcome.stdout, "");
    }
    Ok(())
}
