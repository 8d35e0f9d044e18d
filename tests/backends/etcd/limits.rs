//! Quotas, application data below a lock's name, and leases that the server changes.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use lockwright::Client;
use support::progress::Progress;
use support::service::Service;
use support::time::with_timeout;

use super::{metric, run};
use crate::Result;
use crate::ephemeral::security::assert_refused;

/// Writes until the server has reached its quota.
async fn fill(client: &Client) {
    let (value, progress) = ("x".repeat(20_000), Progress::default());
    let fill = async {
        for _ in 0..10_000 {
            if client.fenced("v").set(1, &value).await.is_err() {
                break;
            }
            progress.advance();
        }
    };
    progress.watch(fill).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn full_server_does_not_repeat_a_slot() -> Result {
    use lockwright::LockError;

    let server = Service::etcd_with(&["--quota-backend-bytes=300000"]);
    let client = Client::connect(server.url()).await?;
    let (job, slot) = (client.fair_lock("job"), std::time::SystemTime::now());
    let mut second_run = None;
    let first_run = job.call_once(slot, async |_| {
        let repeat = job.call_once(slot, |_| async { Err::<(), _>(LockError::Deadlock) });
        second_run = Some(tokio::spawn(repeat));
        client_support::clients::wait_for_waiters(&client, "job", 1).await;
        fill(&client).await;
        Ok(())
    });
    let first_run = first_run.await;
    assert!(
        matches!(first_run, Err(LockError::Interrupted { .. })),
        "{first_run:?}"
    );
    assert_refused(second_run.expect("the job has run").await?, "alarm disarm");
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn full_server_refuses_locks_until_it_is_compacted() -> Result {
    let server = Service::etcd_with(&["--quota-backend-bytes=300000"]);
    let client = Client::connect(server.url()).await?;
    let guard = client.lock("a").await?;
    fill(&client).await;
    assert_refused(client.lock("b").await, "alarm disarm");
    #[cfg(feature = "cli")]
    crate::ephemeral::assert_diagnosis(
        &client,
        &["NOSPACE", "never been compacted", "size 1", "is supported"],
    )
    .await;
    guard.unlock().await?;

    let revision = metric(&server, "etcd_debugging_mvcc_current_revision")?.to_string();
    run(&server, &["compact", "--physical", &revision])?;
    run(&server, &["defrag"])?;
    run(&server, &["alarm", "disarm"])?;
    assert!(client.inspect("*").await?.is_empty());
    client.lock("b").await?.unlock().await?;
    #[cfg(feature = "cli")]
    crate::ephemeral::assert_diagnosis(&client, &["has been compacted", "no alarms"]).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn oversized_value_is_refused() -> Result {
    let server = Service::etcd();
    let client = Client::connect(server.url()).await?;
    // The first exceeds Raft's limit, and the second also that of gRPC.
    for bytes in [1_600_000, 3_000_000] {
        assert_refused(
            client.fenced("a").set(1, &"x".repeat(bytes)).await,
            "--max-request-bytes",
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn large_values_below_a_lock_are_read_only_once() -> Result {
    const VALUE_BYTES: usize = 1_000_000;
    let server = Service::etcd();
    let client = Client::connect(server.url()).await?;
    for index in 0..5 {
        client.fenced(format!("docs/{index}")).set(1, &"x".repeat(VALUE_BYTES)).await?;
    }
    client.lock("docs").await?.unlock().await?;

    let bytes_sent = || metric(&server, "etcd_network_client_grpc_sent_bytes_total");
    let before = bytes_sent()?;
    let guard = client.rw_lock("docs").read().await?;
    assert!(tokio::spawn(client.fair_lock("docs").try_lock()).await??.is_none());
    assert_eq!(client.inspect("*").await?.len(), 1);
    guard.unlock().await?;
    assert!(bytes_sent()? - before < VALUE_BYTES as u64);
    Ok(())
}

/// Go's mutex waits for every older key below its name. Released clients expect a value at
/// `<name>:fenced`, so it cannot move, and the docs recommend these names instead.
#[tokio::test]
#[ignore = "needs etcd"]
async fn values_beside_a_lock_do_not_block_etcdctl() -> Result {
    let server = Service::etcd();
    let client = Client::connect(server.url()).await?;
    for name in ["docs", "docs:1", "other/1"] {
        client.fenced(name).set(1, "x").await?;
        assert!(run(&server, &["get", &format!("{name}:fenced")])?.contains("1 x"));
    }
    let mut lock =
        tokio::process::Command::from(super::etcdctl(&server, &["lock", "docs", "true"]));
    assert!(
        with_timeout("etcdctl", lock.kill_on_drop(true).output())
            .await?
            .status
            .success()
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn restart_does_not_stretch_keep_for() -> Result {
    const KEEP: Duration = Duration::from_secs(4);
    let mut server = Service::etcd();
    let client = Client::connect(server.url()).await?;
    client.lock("long").await?.keep_for(100 * KEEP).await?;
    client.lock("short").await?.keep_for(KEEP).await?;
    server.kill();
    tokio::time::sleep(KEEP + Duration::from_secs(1)).await;
    server.restart();

    let client = Client::connect(format!("{}?max_clock_skew=1s", server.url())).await?;
    assert!(client.lock("short").try_lock().await?.is_some());
    assert!(client.lock("long").try_lock().await?.is_none());
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn skewed_clock_does_not_end_a_kept_hold() -> Result {
    const HOUR: Duration = Duration::from_secs(3600);
    let server = Service::etcd();
    let client = Client::connect(server.url()).await?;
    client.lock("a").await?.keep_for(HOUR).await?;
    // What a holder whose clock is two hours behind records in an earlier Raft term.
    let deadline = format!("{} 1", (UNIX_EPOCH.elapsed()? - HOUR).as_millis());
    let keys = run(&server, &["get", "", "--prefix", "--keys-only"])?;
    let key = keys.lines().find(|key| key.ends_with(":until")).context("a deadline")?;
    run(&server, &["put", "--ignore-lease", key, &deadline])?;

    for (options, is_ended) in [
        ("", false),
        ("?max_clock_skew=2h", false),
        ("?max_clock_skew=1s", true),
    ] {
        let client = Client::connect(format!("{}{options}", server.url())).await?;
        assert_eq!(
            client.lock("a").try_lock().await?.is_some(),
            is_ended,
            "{options:?}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn revoked_session_is_replaced_before_its_next_renewal() -> Result {
    let server = Service::etcd();
    let client = Client::connect(server.url()).lease(Duration::from_secs(600)).await?;
    let guard = client.lock("a").await?;
    let leases = run(&server, &["lease", "list"])?;
    run(
        &server,
        &["lease", "revoke", leases.lines().last().context("a lease")?],
    )?;
    with_timeout("the loss", guard.lost()).await;
    Ok(client.lock("b").await?.unlock().await?)
}
