//! One fault at a time.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::{Client, Held, JobRunner};
use support::failover::{Failover, Route};
use support::logs;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use crate::harness::command;
use crate::{MILLI, Result, SECOND};

/// A job with one time during the test, which comes just after its first host has started.
struct Job {
    time: Arc<OnceLock<SystemTime>>,
    sender: UnboundedSender<Run>,
    runs: UnboundedReceiver<Run>,
}

/// A run that lasts until the test ends it.
struct Run {
    held: Held,
    succeed: oneshot::Sender<()>,
}

struct Host {
    client: Client,
    runner: JobRunner,
}

impl Job {
    fn new() -> Self {
        let (sender, runs) = unbounded_channel();
        Self {
            time: Arc::default(),
            sender,
            runs,
        }
    }

    fn host(&self, url: &str, lease: Duration) -> Result<Host> {
        let client = Client::connect(url).lease(lease).unavailable_after(6 * SECOND).lazy()?;
        let (time, sender) = (self.time.clone(), self.sender.clone());
        let next = move |after| {
            let first = *time.get_or_init(|| after + 50 * MILLI);
            (first > after).then_some(first)
        };
        let runner = client.lock("job").spawn_at(next, move |held, _| {
            let (succeed, result) = oneshot::channel();
            let _ = sender.send(Run { held, succeed });
            result
        })?;
        Ok(Host { client, runner })
    }

    async fn next_run(&mut self) -> Run {
        with_timeout("a run", self.runs.recv()).await.expect("the job has a sender")
    }

    /// Lets every run succeed until the time is recorded and all hosts know it. Returns their number.
    async fn finish(&mut self, client: &Client) -> Result<usize> {
        let millis = self.time.get().context("a host")?.duration_since(UNIX_EPOCH)?.as_millis();
        let (record, mut count) = (Ok(Some(format!("completed {millis}"))), 0);
        let recorded = async {
            while client.fenced("job:slot").peek().await != record {
                tokio::time::sleep(10 * MILLI).await;
            }
            wait_until_no_locks(client).await;
        };
        let succeed = async {
            while let Some(run) = self.runs.recv().await {
                count += usize::from(run.succeed.send(()).is_ok());
            }
        };
        tokio::select! {
            () = with_timeout("the record", recorded) => {}
            () = succeed => {}
        }
        Ok(count)
    }
}

const LONG_LEASE: Duration = Duration::from_secs(60);
const SHORT_LEASE: Duration = Duration::from_secs(3);

async fn wait_for_failure(cause: &str) {
    let is_failure = |line: &String| line.contains("the job has not") && line.contains(cause);
    eventually("a failed attempt", || {
        logs::thread_lines().iter().any(is_failure)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn job_runs_once_a_server_that_was_down_at_the_start_is_back() -> Result {
    let (mut server, mut job, _logs) = (Server::start(), Job::new(), logs::collect());
    server.kill();
    let host = job.host(&server.url(), LONG_LEASE)?;
    wait_for_failure("unavailable").await;
    server.restart();
    assert_eq!(job.finish(&host.client).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refusal_of_a_full_server_does_not_end_the_runner() -> Result {
    let (server, mut job, _logs) = (Server::start(), Job::new(), logs::collect());
    command(&server, "CONFIG SET maxmemory 1");
    let host = job.host(&server.url(), LONG_LEASE)?;
    wait_for_failure("memory").await;
    assert!(job.runs.is_empty());
    command(&server, "CONFIG SET maxmemory 0");
    assert_eq!(job.finish(&host.client).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn deployment_after_a_loss_of_data_repeats_nothing() -> Result {
    let (server, mut job) = (Server::start(), Job::new());
    let old = job.host(&server.url(), LONG_LEASE)?;
    assert_eq!(job.finish(&old.client).await?, 1);
    command(&server, "FLUSHALL");
    // This shows when the new host has had its turn.
    let turn = old.client.lock("job:runner").await?;
    let new = job.host(&server.url(), LONG_LEASE)?;
    wait_for_waiters(&old.client, "job:runner", 1).await;
    turn.unlock().await?;
    wait_until_no_locks(&old.client).await;
    new.runner.stop().await;
    assert!(job.runs.is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_continues_through_a_restart_without_data() -> Result {
    let (mut server, mut job) = (Server::start(), Job::new());
    let host = job.host(&server.url(), LONG_LEASE)?;
    let run = job.next_run().await;
    server.restart();
    let rival = Client::connect(server.url()).await?;
    assert!(rival.lock("job").try_lock().await?.is_none());
    assert!(run.succeed.send(()).is_ok(), "the run was cancelled");
    assert_eq!(job.finish(&host.client).await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_that_a_frozen_server_has_not_recorded_is_repeated() -> Result {
    let (server, mut job) = (Server::start(), Job::new());
    let host = job.host(&server.url(), SHORT_LEASE)?;
    let run = job.next_run().await;
    server.signal("STOP");
    let _ = run.succeed.send(());
    with_timeout("the loss", run.held.lost()).await;
    server.signal("CONT");
    // A stall can cost the repeat its short lease too.
    assert_ne!(job.finish(&host.client).await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn documented_acl_admits_a_runner() -> Result {
    let (server, mut job) = (Server::start(), Job::new());
    let page = include_str!("../../../docs/backends/redis.md");
    let (_, rules) = page.split_once("redis-cli ACL SETUSER worker").context("the ACL")?;
    let (rules, _) = rules.split_once("```").context("its end")?;
    let rules =
        Vec::from_iter(rules.split([' ', '\n', '\r', '\\', '\'']).filter(|it| !it.is_empty()));
    command(&server, &format!("ACL SETUSER worker {}", rules.join(" ")));
    let url = server.url().replace("//", "//worker:PASSWORD@");

    let first = job.host(&url, LONG_LEASE)?;
    let run = job.next_run().await;
    let _second = job.host(&url, LONG_LEASE)?;
    wait_for_waiters(&first.client, "job:runner", 1).await;
    drop(run);
    assert_eq!(job.finish(&first.client).await?, 1);
    // A driver's handshake tries `CLIENT ID`, which it does not need. Redis 6.2 logs no subcommand.
    let log = command(&server, "ACL LOG");
    let denied = log.items().iter().map(|entry| entry.items()[7].text());
    assert_eq!(
        Vec::from_iter(denied.filter(|it| it != "client|id" && it != "client")),
        [""; 0]
    );
    Ok(())
}

/// The replica has every write, so the run keeps its lock, and the standby host does not repeat it.
async fn run_continues_through_a_failover(route: Route) -> Result {
    let (mut failover, mut job) = (Failover::start(route).await, Job::new());
    let first = job.host(&failover.url(), LONG_LEASE)?;
    let run = job.next_run().await;
    let second = job.host(&failover.url(), LONG_LEASE)?;
    wait_for_waiters(&second.client, "job:runner", 1).await;
    failover.promote().await;
    failover.finish();
    assert!(run.succeed.send(()).is_ok(), "the run was cancelled");
    assert_eq!(job.finish(&second.client).await?, 0);

    // Both hosts still run jobs.
    for Host { client, runner } in [first, second] {
        with_timeout("the stop", runner.stop()).await;
        let (sender, mut runs) = unbounded_channel();
        let job = move |_, time| std::future::ready(sender.send(time));
        let runner = client.lock("job").spawn_every(50 * MILLI, job)?;
        assert!(with_timeout("a later run", runs.recv()).await.is_some());
        runner.stop().await;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_continues_through_a_sentinel_failover() -> Result {
    run_continues_through_a_failover(Route::Sentinel).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_continues_through_a_cluster_failover() -> Result {
    run_continues_through_a_failover(Route::Cluster { shards: 1 }).await
}
