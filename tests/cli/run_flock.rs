//! `lockwright run` with the arguments of `flock`.

use tempfile::TempDir;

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
        (
            &["--all-names", "a", "sh", "-n", "--", "sh", "-c", print_name],
            "a, sh",
        ),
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
        (
            &["--any", "build", "echo", "./job.sh"],
            "--any needs a -- between",
        ),
        (&[&redisson, "-x", "a", "echo"], "use --write"),
    ] {
        let outcome = run(&fixture, args).await?;
        outcome.assert_error(125, message);
        assert_eq!(outcome.stdout, "");
    }
    Ok(())
}

/// Creates a directory with the executable script `name`.
fn directory_with_script(name: &str, text: &str) -> Result<TempDir> {
    let directory = tempfile::tempdir()?;
    // Written by another process. A file that this one has open while it forks cannot be executed.
    let status = std::process::Command::new("sh")
        .args([
            "-c",
            r#"printf %s "$1" > "$0" && chmod +x "$0""#,
            name,
            text,
        ])
        .current_dir(&directory)
        .status()?;
    assert!(status.success());
    Ok(directory)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn wrapper_before_a_separator_is_not_taken_for_a_name() -> Result {
    let fixture = Fixture::new().await?;
    let directory = directory_with_script("remote", "#!/bin/sh\necho remotely \"$@\"\n")?;
    let run = async |args: &str| {
        let mut command = fixture.command("run");
        Outcome::of(command.args(args.split(' ')).current_dir(&directory).spawn()?).await
    };
    for names in [
        "/run/a.lock ./remote web1",
        "/var/lock/a env web1",
        "./a /usr/bin/env",
        "backup env",
        "backup not-installed",
        "a.lock timeout 5",
    ] {
        let outcome = run(&format!("-n {names} -- echo locally")).await?;
        let words = Vec::from_iter(names.split(' '));
        outcome.assert_error(125, &format!("`{} -- {} ...`", words[0], words[1]));
        outcome.assert_error(125, "add --all-names");
        assert_eq!(outcome.stdout, "");
    }
    for (args, output) in [
        (
            "/run/a.lock -- ./remote web1 -- job",
            "remotely web1 -- job\n",
        ),
        ("--all-names report sync -- echo locally", "locally\n"),
        ("--any /run/a.lock env -- echo locally", "locally\n"),
    ] {
        let outcome = run(args).await?;
        assert_eq!(outcome.assert_code(0).stdout, output, "{args}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refusal_lists_what_all_names_would_lock() -> Result {
    let fixture = Fixture::new().await?;
    for (names, list) in [
        ("a echo host", r#""a", "echo", "host")"#),
        ("a b c d e", r#""a", "b", "c", "d", "e")"#),
        ("a b c d e f g", r#""a", "b", "c", "d", "e" and 2 more)"#),
    ] {
        let outcome = fixture.run(&format!("run {names} -- echo ran")).await?;
        outcome.assert_error(125, &format!("add --all-names to lock {list}"));
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn usage_error_explains_a_separator_in_the_command() -> Result {
    let fixture = Fixture::new().await?;
    for (args, has_tip) in [
        ("run a echo -t host -- true", true),
        ("--namespace n run a echo -t host -- true", true),
        ("run a echo -w host -- true", true),
        ("run -t a echo", false),
        ("ls run -t -- true", false),
    ] {
        let outcome = fixture.run(args).await?;
        let message = &outcome.assert_code(125).stderr;
        assert_eq!(
            message.contains("put another -- before it"),
            has_tip,
            "{args}: {message}"
        );
        assert!(!(has_tip && message.contains("'-- -t'")), "{message}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn script_without_an_interpreter_line_runs_in_the_shell() -> Result {
    let fixture = Fixture::new().await?;
    let script = r#"echo "$LOCKWRIGHT_NAME|$1|$2"; exit 7"#;
    let directory = directory_with_script("plain.sh", script)?;
    let path = format!("{}:/usr/bin:/bin", directory.path().display());
    for program in ["./plain.sh", "plain.sh"] {
        let mut command = fixture.command("run -n a");
        command
            .args([program, "--all", "$b c"])
            .current_dir(&directory)
            .env("PATH", &path);
        let outcome = Outcome::of(command.spawn()?).await?;
        assert_eq!(outcome.assert_code(7).stdout, "a|--all|$b c\n");
    }
    Ok(())
}
