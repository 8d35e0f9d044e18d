//! What the calls refuse, and which jobs they accept.

use std::future::ready;
use std::hint::black_box;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockwright::{Client, JobRunner, LockError, Owner};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::yield_now;

use crate::{HOUR, Result, SECOND};

#[track_caller]
fn assert_refused(result: std::result::Result<JobRunner, LockError>, reason: &str) {
    let is_refused = matches!(&result, Err(LockError::Refused(text)) if text.contains(reason));
    assert!(is_refused, "{result:?}");
}

#[tokio::test]
async fn bad_arguments_fail_at_the_call() -> Result {
    let client = Client::connect("memory://").await?;
    let (lock, job) = (client.lock("a"), |_, _| ready(anyhow::Ok(())));
    assert_refused(lock.spawn_every(Duration::ZERO, job), "at least 1 ms");
    assert_refused(lock.spawn_every(Duration::MAX, job), "in the future");
    assert_refused(lock.spawn_at(|time| Some(time + HOUR), job), "fixed times");
    assert_refused(lock.spawn_at(Some, job), "in the future");
    assert_refused(lock.spawn_at(|_| None, job), "in the future");
    assert_refused(lock.spawn_at(|_| None, job), "search for the next");
    assert_refused(
        lock.spawn_at(|_| panic!("no time zone"), job),
        "no time zone",
    );
    for (lock, reason) in [
        (client.lock(""), "invalid name"),
        (client.lock("a".repeat(506)), "invalid name"),
        (client.lock("a").lease(Duration::ZERO), "invalid lease"),
        (client.semaphore("a", 2), "exclusive"),
        (client.rw_lock("a").read(), "exclusive"),
        (client.lock_all(["a", "b"]), "one name"),
        (client.lock_all([""; 0]), "empty"),
    ] {
        assert_refused(lock.spawn_every(SECOND, job), reason);
    }

    let turn = |_| ready(anyhow::Ok(false));
    assert_refused(lock.spawn_loop(Duration::ZERO, turn), "invalid pause");
    assert_refused(client.lock("").spawn_loop(SECOND, turn), "invalid name");
    assert_refused(client.lock_all([""; 0]).spawn_loop(SECOND, turn), "empty");

    client.close().await;
    assert_eq!(lock.spawn_every(SECOND, job).err(), Some(LockError::Closed));
    assert_eq!(lock.spawn_loop(SECOND, turn).err(), Some(LockError::Closed));
    Ok(())
}

/// A date library's `with_hour`, `with_minute` and `with_second` make such a calendar.
#[tokio::test]
async fn calendar_that_keeps_a_fraction_is_told_to_return_whole_seconds() -> Result {
    let next_hour = |after: SystemTime| {
        let seconds = after.duration_since(UNIX_EPOCH).ok()?.as_secs();
        Some(after + HOUR - Duration::from_secs(seconds % 3600))
    };
    let lock = Client::connect("memory://").await?.lock("a");
    let runner = lock.spawn_at(next_hour, |_, _| ready(anyhow::Ok(())));
    assert_refused(runner, "whole seconds");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_has_neither_the_locks_nor_the_owner_of_its_caller() -> Result {
    let client = Client::connect("memory://").await?;
    let (outer, (sender, mut runs)) = (client.lock("outer"), unbounded_channel());
    let job = {
        let outer = outer.clone();
        move |_| ready(sender.send((outer.is_held_by_caller(), Owner::current())).map(|()| false))
    };
    let call = outer.call(async |_| {
        let _runner = client.lock("job").spawn_loop(Duration::MAX, job)?;
        anyhow::Ok(runs.recv().await)
    });
    assert_eq!(Owner::new().scope(call).await?, Some((false, None)));
    Ok(())
}

async fn large_job<T>(done: UnboundedSender<u8>, output: T) -> Result<T> {
    let buffer = [7; 512 << 10];
    yield_now().await;
    done.send(black_box(&buffer)[0])?;
    Ok(output)
}

/// Tokio's workers have stacks of 2 MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn job_with_a_future_of_512_kib_runs_in_a_debug_build() -> Result {
    let client = Client::connect("memory://").await?;
    let (sender, mut runs) = unbounded_channel();
    let _queue = client.lock("a").spawn_loop(HOUR, move |_| large_job(sender.clone(), false))?;
    assert_eq!(runs.recv().await, Some(7));
    let (sender, mut runs) = unbounded_channel();
    let job = move |_, _| large_job(sender.clone(), ());
    let _schedule = client.lock("b").spawn_every(SECOND / 100, job)?;
    assert_eq!(runs.recv().await, Some(7));
    Ok(())
}

#[tokio::test]
async fn second_schedule_of_one_name_is_refused_until_the_first_is_stopped() -> Result {
    let client = Client::connect("memory://two-schedules").await?;
    let job = |_, _| ready(anyhow::Ok(()));
    let daily = |lock: lockwright::Lock| lock.spawn_every(24 * HOUR, job);
    let hourly = client.lock("backup").spawn_every(HOUR, job)?;
    assert_refused(daily(client.lock("backup")), "already has a schedule");
    assert_refused(daily(client.fair_lock("backup")), "already has a schedule");
    let _other_name = daily(client.lock("backup-daily"))?;
    let other_host = Client::connect("memory://two-schedules").await?;
    let _same_job = other_host.lock("backup").spawn_every(HOUR, job)?;

    // The call of `stop` frees the name. Neither the end of that runner nor a dropped handle frees it again.
    let stopped = hourly.stop();
    drop(daily(client.lock("backup"))?);
    stopped.await;
    assert_refused(daily(client.lock("backup")), "already has a schedule");

    client.close().await;
    assert_eq!(daily(client.lock("backup")).err(), Some(LockError::Closed));
    Ok(())
}
