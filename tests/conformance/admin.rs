//! Administration: `inspect` and `force_release`.

use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use lockwright::{Client, Owner};
use support::time::{with_timeout, within};
use tokio::time::{Instant, sleep};

use crate::{Result, SECOND};

pub async fn inspect_lists_holders_and_waiters(backend: &Backend) -> Result {
    let named = |name| Client::connect(backend.url()).name(name);
    let web = backend.connect(named("web-7").lease(10 * SECOND)).await?;
    let job = backend.connect(named("job-1")).await?;
    let started = std::time::Instant::now();
    let (order, permit) = (web.lock("order:42").await?, job.semaphore("mail", 3).await?);
    let waiter = tokio::spawn(job.lock("order:42").lock());
    wait_for_waiters(&web, "order:42", 1).await;
    let locks = web.inspect("*").await?;
    let [mail, lock] = &locks[..] else {
        panic!("{locks:?}")
    };
    assert_eq!((&*mail.name, &*lock.name), ("mail", "order:42"));
    assert!(
        lock.holders[0].client.starts_with("web-7-")
            && lock.waiters[0].client.starts_with("job-1-")
    );
    assert_eq!(
        (
            mail.permits,
            mail.holders[0].permits,
            lock.permits,
            lock.holders[0].permits
        ),
        (3, 1, 1, 1)
    );
    assert!(!mail.holders[0].is_read && !lock.waiters[0].is_read);
    // ZooKeeper does not expose the remaining session time of another client.
    if !backend.url().starts_with("zookeeper") {
        let remaining = lock.holders[0].left.expect("a holder should have a lease");
        assert!(remaining <= 10 * SECOND && remaining + started.elapsed() > 8 * SECOND);
    }
    assert_eq!(web.inspect("order:*").await?.len(), 1);
    assert!(web.inspect("order").await?.is_empty());
    order.unlock().await?;
    with_timeout("the waiter", waiter).await??.unlock().await?;
    permit.unlock().await?;
    assert_wildcard_in_a_name_is_literal(&web, &job).await
}

async fn assert_wildcard_in_a_name_is_literal(observer: &Client, holder: &Client) -> Result {
    let similar = holder.lock("job:1").await?;
    assert!(!observer.lock("job:*").is_locked().await?);
    let guard = holder.lock("job:*").await?;
    assert!(observer.lock("job:*").is_locked().await?);
    similar.unlock().await?;
    Ok(guard.unlock().await?)
}

pub async fn inspect_reports_timestamps_and_owners(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (write, read) = (one.rw_lock("a").write().await?, other.rw_lock("a").read());
    let owner = Owner::new();
    let reader =
        tokio::spawn(async move { owner.scope(async { (read.await, Owner::current()) }).await });
    wait_for_waiters(&one, "a", 1).await;
    sleep(SECOND / 2).await;
    let waiter = one.inspect("a").await?.remove(0).waiters.remove(0);
    assert!(waiter.since.elapsed()? >= SECOND / 2 && waiter.is_read && waiter.left.is_none());
    let released_at = Instant::now();
    write.unlock().await?;
    let (read, owner) = with_timeout("the reader", reader).await?;
    let (read, owner) = (read?, owner.expect("the task runs in an owner scope"));
    let info = one.inspect("a").await?.remove(0);
    let holder = &info.holders[0];
    // The margin covers real time that passes while the clock is paused. etcd and ZooKeeper write
    // nothing on handoff, and Redisson stores no timestamp, so they report the request time.
    if !["etcd", "zookeeper"].iter().any(|service| backend.url().starts_with(service))
        && !backend.is_redisson()
    {
        assert!(
            holder.since.elapsed()? < released_at.elapsed() + SECOND / 3,
            "the hold time should exclude the wait"
        );
    }
    assert_eq!(
        (&holder.ticket, holder.task, &holder.owner),
        (&waiter.ticket, waiter.task, &Some(owner.clone()))
    );
    assert!(holder.is_read && holder.task.is_some());
    let (info, owner) = (format!("{info:?}"), owner.to_string());
    assert!(
        info.contains(&owner[..8]) && !info.contains(&owner[..9]),
        "the owner ID allows re-entry and should be truncated: {info}"
    );
    read.unlock().await?;
    Ok(())
}

/// Repeating the call with the same snapshot must not affect a later holder.
pub async fn force_release_notifies_the_holder(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = one.lock("a").await?;
    let snapshot = other.inspect("a").await?.remove(0);
    let next = tokio::spawn(other.lock("a").lock());
    wait_for_waiters(&one, "a", 1).await;
    other.force_release(&snapshot).await?;
    within(backend.notification_limit(), guard.lost()).await;
    let next = with_timeout("the waiter", next).await??;
    other.force_release(&snapshot).await?;
    drop(guard);
    assert!(one.lock("a").try_lock().await?.is_none());
    next.unlock().await?;
    Ok(())
}

pub async fn force_release_notifies_a_holder_in_the_same_client(backend: &Backend) -> Result {
    let [client] = backend.clients().await;
    let guard = client.lock("a").await?;
    client.force_release(&client.inspect("a").await?[0]).await?;
    within(backend.notification_limit(), guard.lost()).await;
    Ok(())
}
