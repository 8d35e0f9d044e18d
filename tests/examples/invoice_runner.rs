//! The runner as a process. `tests/manual` runs its loop through faults, in virtual time.

use std::time::Duration;

use anyhow::{Context, Result};
use lockwright::Client;
use support::server::Server;
use support::time::{with_timeout, with_timeout_after};
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::process::Process;
use crate::{NAMESPACE, command};

const PERIOD: Duration = Duration::from_secs(60);
const COMPLETED: &str = "the slot is completed";

fn start(url: &str) -> Result<Process> {
    Process::spawn(command("invoice_runner", &["--url", url]))
}

/// Returns the number of invoices that were sent, and the status of each that was marked.
async fn run_slot(runner: &mut Process) -> Result<(usize, Vec<String>)> {
    let (mut sent, mut statuses) = (0, Vec::new());
    loop {
        let line = runner.next_line().await?;
        if line == COMPLETED {
            return Ok((sent, statuses));
        }
        sent += usize::from(line.starts_with("sending"));
        statuses.extend(line.split_once(" as ").map(|(_, status)| status.to_owned()));
    }
}

#[tokio::test]
async fn catches_up_at_startup_and_passes_an_undeliverable_invoice() -> Result<()> {
    let mut runner = Process::spawn(command("invoice_runner", &[]))?;
    let (sent, statuses) = run_slot(&mut runner).await?;
    assert_eq!(sent, 5);
    assert_eq!(statuses, ["sent", "sent", "undeliverable", "sent", "sent"]);
    runner.signal("INT");
    assert_eq!(
        runner.finish().await?.last().context("no output")?,
        "stopped"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sigterm_finishes_the_current_write_and_releases_the_lock() -> Result<()> {
    let server = Server::start();
    let observer = Client::connect(server.url()).namespace(NAMESPACE).await?;
    let mut runner = start(&server.url())?;
    assert_eq!(runner.next_line().await?, "sending invoice 1");
    runner.signal("TERM");
    let rest = runner.finish().await?;
    let count = |word| rest.iter().filter(|line| line.starts_with(word)).count();
    assert_eq!(count("marked"), 1 + count("sending"), "{rest:?}");
    assert!(observer.lock("invoices").try_lock().await?.is_some());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn starts_during_an_outage_and_retries() -> Result<()> {
    let mut server = Server::start();
    server.kill();
    let mut runner = start(&format!("{}?unavailable_after=2s", server.url()))?;
    let mut errors = BufReader::new(runner.child.stderr.take().context("no stderr")?).lines();
    let error = with_timeout("a failure", errors.next_line()).await?.context("it has exited")?;
    assert!(error.contains("will be retried"), "{error}");
    server.restart();
    assert_eq!(run_slot(&mut runner).await?.1.len(), 5);
    Ok(())
}

#[tokio::test]
#[ignore = "long: waits for the next minute"]
async fn timer_starts_the_next_slot_nightly() -> Result<()> {
    let server = Server::start();
    let observer = Client::connect(server.url()).namespace(NAMESPACE).await?;
    let record = observer.fenced("invoices:slot");
    let mut runner = start(&server.url())?;
    run_slot(&mut runner).await?;
    let first = record.get().await?;
    while record.get().await? == first {
        let line = with_timeout_after("the next slot", PERIOD, runner.stdout.next_line()).await?;
        assert_eq!(line.as_deref(), Some(COMPLETED));
    }
    assert!(record.get().await? > first);
    Ok(())
}
