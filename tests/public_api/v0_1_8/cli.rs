//! The key `has_standbys` of `ls`.

use serde_json::Value;
use support::server::Server;
use support::time::with_timeout;

use crate::v0_1_1::cli::{command, stdout_of};
use crate::*;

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
