//! The forms of `flock`, `slots`, `reset-slot`, and the dashboard's new keys and route.

use serde_json::Value;
use support::server::Server;
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::v0_1_1::cli::{command, get, stdout_of};
use crate::*;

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
    let args = "run db.lock test -- printenv LOCKWRIGHT_NAME";
    assert_eq!(
        stdout_of(&mut command(&server, args)).await?,
        "db.lock, test\n"
    );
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
async fn dashboard_keeps_its_keys_and_routes() -> TestResult {
    let server = Server::start();
    stdout_of(&mut command(&server, "run report --slot 2020-01-02 true")).await?;
    let client = Client::connect(server.url()).await?;
    let _guard = Owner::new().scope(client.lock("a")).await?;
    let holder = client.inspect("a").await?.remove(0).holders.remove(0);

    let mut dashboard = command(&server, "dashboard --listen 127.0.0.1:0").spawn()?;
    let mut lines = BufReader::new(dashboard.stdout.take().ok_or("no stdout")?).lines();
    let line = with_timeout("the dashboard's URL", lines.next_line()).await?;
    let address = line.as_deref().and_then(|line| line.split('/').nth(2));
    let address = address.ok_or("no URL")?;

    assert_eq!(get(address, "/slots").await?[0]["name"], "report");
    let first_scan = async {
        loop {
            match get(address, "/locks").await? {
                scan if scan["error"].is_null() => return TestResult::Ok(scan),
                _ => sleep(SHORT).await,
            }
        }
    };
    let scan = with_timeout("a scan", first_scan).await?;
    assert_eq!(scan["namespace"], "lockwright");
    assert!(!scan["owner_ids"][&holder.ticket].is_null(), "{scan}");
    Ok(())
}
