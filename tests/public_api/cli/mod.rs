//! The flags, exit codes and JSON keys of the commands.

mod dashboard;

use std::process::Stdio;

use serde_json::Value;
use support::sentinel::Sentinel;
use support::server::Server;
use support::time::with_timeout;
use tokio::process::Command;

use crate::*;

const PROGRAM: &str = env!("CARGO_BIN_EXE_lockwright");

fn command(server: &Server, args: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command
        .args(args.split(' '))
        .env("LOCKWRIGHT_URL", server.url())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    command
}

async fn stdout_of(command: &mut Command) -> TestResult<String> {
    let output = with_timeout("the command", command.output()).await?;
    assert!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_keeps_its_flags() -> TestResult {
    let server = Server::start();
    let mut run = command(&server, "run pool --fair --permits 2 --label export --");
    let listed = stdout_of(run.args([PROGRAM, "ls", "--json"])).await?;
    let lock = &serde_json::from_str::<Value>(&listed)?[0];
    let expected = json!({ "name": "pool", "is_paused": false, "status": null, "cache": null });
    assert_has_fields(lock, &expected);
    assert_has_fields(&lock["holders"][0], &json!({ "label": "export" }));

    let slot = "run report --slot 2020-01-01T00:00:00Z -- echo ran";
    assert_eq!(stdout_of(&mut command(&server, slot)).await?, "ran\n");
    assert_eq!(stdout_of(&mut command(&server, slot)).await?, "");
    let every = "run report --every 1h -- echo ran";
    assert_eq!(stdout_of(&mut command(&server, every)).await?, "ran\n");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_keeps_the_forms_of_flock() -> TestResult {
    let server = Server::start();
    for args in [
        "run -xn /run/a.lock printenv LOCKWRIGHT_NAME",
        "run -e --nb /run/a.lock -c env",
        "run --exclusive --nonblocking /run/a.lock --command env",
    ] {
        let output = stdout_of(command(&server, args).env_remove("SHELL")).await?;
        assert!(output.contains("/run/a.lock\n"), "{args}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn second_name_may_be_that_of_a_program() -> TestResult {
    let server = Server::start();
    let args = "run --all-names db.lock test -- printenv LOCKWRIGHT_NAME";
    assert_eq!(
        stdout_of(&mut command(&server, args)).await?,
        "db.lock, test\n"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn commands_keep_their_flags_and_exit_codes() -> TestResult {
    let server = Server::start();
    for (args, code) in [
        ("run report --slot 2020-01-02 --skip-exit-code 75 true", 0),
        ("run report --slot 2020-01-02 --skip-exit-code 75 true", 75),
        ("slots", 0),
        ("reset-slot report --delete --yes", 0),
        ("slots", 1),
        ("run --signal-command-only service true", 0),
        ("run /run/a.lock env -- true", 125),
        ("run /run/a.lock /bin/sh -- true", 125),
    ] {
        let output = command(&server, args).output().await?;
        assert_eq!(output.status.code(), Some(code), "{args}: {output:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn slot_commands_keep_their_flags_and_keys() -> TestResult {
    let server = Server::start();
    let output = async |args| stdout_of(&mut command(&server, args)).await;
    let json = async |args| TestResult::Ok(serde_json::from_str::<Value>(&output(args).await?)?);
    let code = async |args| TestResult::Ok(command(&server, args).output().await?.status.code());
    assert_eq!(
        [code("slots").await?, code("reset-slot report --yes").await?],
        [Some(1); 2]
    );

    output("run report --slot 20200102 true").await?;
    let expected = json!({
        "name": "report",
        "slot": 1_577_923_200_000_u64,
        "time": "2020-01-02T00:00:00Z",
        "status": null,
        "advice": null,
    });
    assert_has_fields(&json("slots rep* --json").await?[0], &expected);
    let reset = "reset-slot report --to 2020-01 --wait 60 --yes --json";
    assert_has_fields(&json(reset).await?[0], &expected);
    assert_eq!(
        json("slots --json").await?[0]["time"],
        "2020-01-01T00:00:00Z"
    );
    output("reset-slot report -w 60 --yes").await?;
    assert_has_fields(
        &json("slots --json").await?[0],
        &json!({ "slot": null, "time": null }),
    );

    output("run report --slot 2999-01-01 true").await?;
    assert_eq!(json("slots --json").await?[0]["status"], "future");
    assert_eq!(code("run report --every 1h true").await?, Some(125));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn slot_keeps_its_spellings() -> TestResult {
    let server = Server::start();
    for (spelling, time) in [
        ("2020_03_01", "2020-03-01T00:00:00Z"),
        ("2020/03/01/03", "2020-03-01T03:00:00Z"),
        ("2020_03_01_04_00_00", "2020-03-01T04:00:00Z"),
        ("2020-03-01 06:00:00 +0100 CET", "2020-03-01T05:00:00Z"),
        ("2020-03-01T07+01:00 Europe/Berlin", "2020-03-01T06:00:00Z"),
    ] {
        stdout_of(command(&server, "run report --slot").args([spelling, "true"])).await?;
        let slots = stdout_of(&mut command(&server, "slots --json")).await?;
        assert_eq!(serde_json::from_str::<Value>(&slots)?[0]["time"], time);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn only_a_scheduled_job_has_standbys() -> TestResult {
    let server = Server::start();
    let (runner, standby) = (
        Client::connect(server.url()).await?,
        Client::connect(server.url()).await?,
    );
    let _plain = runner.lock("plain").await?;
    tokio::spawn(standby.lock("plain").lock());
    snapshot_with_waiters(&runner, "plain", 1).await?;

    runner
        .lock("job")
        .call_once(UNIX_EPOCH + LONG, async |_| TestResult::Ok(()))
        .await?;
    let slot = SystemTime::now();
    for client in [&runner, &standby] {
        tokio::spawn(client.lock("job").call_once(slot, |_| pending::<TestResult>()));
    }

    let lock = async |name| {
        let listed = stdout_of(command(&server, "ls --json").arg(name)).await?;
        TestResult::Ok(serde_json::from_str::<Value>(&listed)?[0].take())
    };
    // A hold counts as a job's only once it has lasted a while.
    let recognized = async {
        while lock("job").await?["has_standbys"] != true {
            sleep(SHORT).await;
        }
        TestResult::Ok(())
    };
    with_timeout("the standby", recognized).await?;
    assert_has_fields(&lock("plain").await?, &json!({ "has_standbys": false }));
    Ok(())
}

/// Obeying it would move the locks of the scripts that already set it.
#[tokio::test]
#[ignore = "needs Redis"]
async fn namespace_variable_is_refused() -> TestResult {
    let server = Server::start();
    for (args, code) in [
        ("run a -- true", 125),
        ("run --namespace shop a -- true", 0),
    ] {
        let output = command(&server, args).env("LOCKWRIGHT_NAMESPACE", "shop").output().await?;
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn doctor_only_warns_of_a_refusing_or_single_sentinel() -> TestResult {
    let server = Server::start();
    let primary = format!("127.0.0.1 {}", server.port());
    let sentinels = ["", "requirepass rose"].map(|settings| Sentinel::start(&primary, settings));
    let [working, refusing] = sentinels.each_ref().map(|it| format!("127.0.0.1:{}", it.port()));
    for (hosts, subject) in [
        (working.clone(), "URL"),
        (format!("{working},{refusing}"), &refusing),
    ] {
        let args = format!("doctor --json --url redis-sentinel://{hosts}/main");
        let findings = stdout_of(&mut command(&server, &args)).await?;
        let findings: Vec<Value> = serde_json::from_str(&findings)?;
        let is_expected = |it: &Value| {
            it["status"] == "warning"
                && it["ok"] == true
                && it["text"].to_string().contains(subject)
        };
        assert!(findings.iter().any(is_expected), "{findings:?}");
    }
    Ok(())
}

/// Another check fails without `INFO`, so the exit code says nothing about this one.
#[tokio::test]
#[ignore = "needs Redis"]
async fn hidden_replicas_only_cause_a_warning() -> TestResult {
    let server = Server::start();
    server.connection().ok(&["ACL", "SETUSER", "default", "-info"]);
    let output = with_timeout("doctor", command(&server, "doctor --json").output()).await?;
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let finding = findings.iter().find(|it| it["text"].to_string().contains("replicas: hidden"));
    assert_has_fields(
        finding.ok_or("no finding")?,
        &json!({ "status": "warning", "ok": true }),
    );
    Ok(())
}
