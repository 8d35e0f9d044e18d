//! Wait conditions and assertions that use a lockwright [`Client`].

use std::cmp::Reverse;
use std::time::Duration;

use lockwright::{Client, Connect, Guard, LockError};
use support::fence::{Fence, Writer};
use support::progress::count_reaches;
use support::time::{TEST_TIMEOUT, with_timeout};
use support::worker::Worker;
use tokio::time::Instant;

/// Connects a client whose `unavailable_after` is too short for a handshake on a busy machine.
pub async fn connect_patiently(connect: Connect) -> Client {
    let client = connect.lazy().expect("valid settings");
    with_timeout("the connection", async {
        while client.ping().await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    client
}

/// Waits until a Redlock client has reached all of its servers. Connecting waits only for a majority.
pub async fn wait_for_all_servers(client: &Client) -> anyhow::Result<()> {
    with_timeout("all connections", async {
        while client.info().await?.iter().any(|(_, report)| report.is_err()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    })
    .await
}

/// [`wait_for_waiters()`] for a client of any build. Each build has its own `Client` type.
#[macro_export]
macro_rules! wait_for_waiters {
    ($client:expr, $name:expr, $count:expr) => {{
        use std::cmp::Reverse;
        support::progress::count_reaches("the expected waiters", Reverse(0), async || {
            let locks = $client.inspect($name).await.expect("inspect locks");
            let waiters: usize = locks.iter().map(|lock| lock.waiters.len()).sum();
            Reverse(waiters.abs_diff($count))
        })
    }};
}

/// Waits until exactly `count` waiters are queued for the lock `name`.
pub async fn wait_for_waiters(client: &Client, name: &str, count: usize) {
    wait_for_waiters!(client, name, count).await;
}

/// Waits until no lock has a holder or a waiter.
pub async fn wait_until_no_locks(client: &Client) {
    let mut report_at = Some(Instant::now() + TEST_TIMEOUT / 2);
    let remaining = async || {
        let locks = client.inspect("*").await.expect("inspect locks");
        // A failure states only a count, which does not say what has leaked.
        if report_at.take_if(|at| *at <= Instant::now()).is_some() {
            println!("still in use: {:?}", &locks[..locks.len().min(10)]);
        }
        Reverse(locks.iter().map(|it| 1 + it.waiters.len()).sum::<usize>())
    };
    count_reaches("all locks to be released", Reverse(0), remaining).await;
}

/// Resumes a holder that was paused until `next` acquired lock `a`. Asserts that it detects the
/// loss, that its stale write is rejected, and that its release does not affect `next`.
pub async fn assert_stale_holder_is_fenced(
    mut holder: Worker,
    resource: &Fence,
    next: Guard,
) -> anyhow::Result<()> {
    assert!(Writer::to(resource.port()).write("a", next.token().try_into()?));
    holder.signal("CONT");
    holder.wait_for("lost").await;
    holder.send("write");
    assert_eq!(holder.wait_for("accepted").await, "false");
    holder.send("unlock");
    assert_eq!(
        holder.wait_for("unlocked").await,
        format!("{:?}", Err::<(), _>(LockError::Lost))
    );
    assert!(next.is_held());
    next.unlock().await?;
    Ok(())
}
