//! `call_once`: one successful run per schedule slot.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::bail;
use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use futures_util::future::try_join_all;
use lockwright::{Client, Lock, LockError, Owner};
use support::time::with_timeout;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::{HOUR, MILLI, Result};

fn month(number: u32) -> SystemTime {
    UNIX_EPOCH + number * 30 * 24 * HOUR
}

async fn runs(lock: &Lock, slot: SystemTime) -> Result<bool> {
    let ran = lock.call_once(slot, async |_| anyhow::Ok(())).await?;
    Ok(ran.is_some())
}

pub async fn each_slot_runs_once_across_clients(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let (count, owner) = (AtomicU32::new(0), Owner::new());
    for number in 1..=4 {
        // Not every backend lets one owner use several clients.
        let client_count = if number % 2 == 0 { 1 } else { 3 };
        let hosts = try_join_all((0..6).map(|host| {
            clients[host % client_count].lock("a").call_once(month(number), async |_| {
                count.fetch_add(1, SeqCst);
                sleep(20 * MILLI).await;
                anyhow::Ok(())
            })
        }));
        // Futures of one owner share the lock, but not the slot.
        let outputs = match number % 2 {
            0 => with_timeout("the hosts", owner.scope(hosts)).await?,
            _ => with_timeout("the hosts", hosts).await?,
        };
        assert_eq!(outputs.iter().flatten().count(), 1);
        assert_eq!(count.load(SeqCst), number);
    }
    let _busy = clients[0].lock("a").await?;
    let late = clients[1].lock("a");
    assert!(!with_timeout("the slot", runs(&late, month(2))).await?);
    Ok(())
}

pub async fn failed_or_lost_run_is_retried(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    assert!(runs(&one.lock("a"), month(1)).await?);
    let failed: Result<Option<()>> =
        one.lock("a").call_once(month(2), async |_| bail!("out of paper")).await;
    assert_eq!(failed.unwrap_err().to_string(), "out of paper");

    let (start, started) = oneshot::channel();
    let hung = tokio::spawn(one.lock("a").call_once(month(2), |_| {
        start.send(()).unwrap();
        pending::<std::result::Result<(), LockError>>()
    }));
    with_timeout("the work to start", started).await?;
    let standby = tokio::spawn(other.lock("a").call_once(month(2), async |_| anyhow::Ok(7)));
    wait_for_waiters(&one, "a", 1).await;
    other.force_release(&other.inspect("a").await?[0]).await?;
    let hung = with_timeout("the interruption", hung).await?;
    assert!(matches!(hung, Err(LockError::Interrupted { .. })));
    assert_eq!(with_timeout("the standby host", standby).await??, Some(7));
    assert!(!runs(&one.lock("a"), month(2)).await?);
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn nested_slot_is_not_undone(backend: &Backend) -> Result {
    let lock = backend.client().await.lock("a");
    let outer = lock.call(|_| lock.call_once(month(1), |_| runs(&lock, month(3))));
    assert_eq!(
        with_timeout("the slot", Owner::new().scope(outer)).await?,
        Some(true)
    );
    assert!(!runs(&lock, month(2)).await?);
    assert!(runs(&lock, month(4)).await?);
    Ok(())
}

pub async fn unsuitable_lock_or_record_is_refused(backend: &Backend) -> Result {
    let client = backend.client().await;
    client.fenced("used:slot").set(1, "12").await?;
    for (lock, slot) in [
        (client.rw_lock("a").read(), month(1)),
        (client.semaphore("a", 2), month(1)),
        (client.lock_all(["a", "b"]), month(1)),
        (client.lock("x".repeat(512)), month(1)),
        (client.lock("a"), UNIX_EPOCH - HOUR),
        (client.lock("used"), month(1)),
    ] {
        let outcome = lock.call_once(slot, async |_| panic!("the work ran")).await;
        assert!(matches!(
            outcome,
            Err::<Option<()>, _>(LockError::Refused(_))
        ));
    }
    Ok(())
}
