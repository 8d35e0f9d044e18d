//! Holds that must not be reclaimed. Each test also has one that must, to show that reclaims ran.

use lockwright::{Client, Guard, LockError, Owner};
use support::proxy::Proxy;
use support::server::Server;
use support::snapshot::Snapshot;
use support::time::with_timeout;

use super::deployment::wait_for_gate;
use crate::harness::{command, connect};
use crate::{Result, SECOND};

async fn force_release(operator: &Client, name: &str) -> Result {
    Ok(operator.force_release(&operator.inspect(name).await?[0]).await?)
}

async fn assert_lost_and_free(guard: Guard, other: &Client) -> Result {
    with_timeout("the loss notification", guard.lost()).await;
    let next = other.lock(guard.name()).try_lock().await?.expect("the lock is free");
    assert!(next.token() > guard.token());
    assert_eq!(guard.unlock().await, Err(LockError::Lost));
    Ok(next.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holder_that_is_away_for_the_whole_gate_is_told_of_its_loss() -> Result {
    let mut server = Server::start();
    let proxy = Proxy::to(server.port());
    let (away, present) = tokio::join!(connect(proxy.url()), connect(server.url()));
    let (overtaken, untouched) = (away.lock("a").await?, away.lock("b").await?);
    let kept = present.lock("c").await?;

    proxy.refuse(true);
    server.restart();
    with_timeout("the lock", present.lock("a").lock()).await?.unlock().await?;
    proxy.refuse(false);
    assert_lost_and_free(overtaken, &present).await?;
    // The server cannot know that this one has had no other holder.
    assert_lost_and_free(untouched, &present).await?;
    Ok(kept.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn forced_hold_stays_released_after_a_flush() -> Result {
    let server = Server::start();
    let (holder, operator) = tokio::join!(connect(server.url()), connect(server.url()));
    let (forced, kept) = (holder.lock("a").await?, holder.lock("b").await?);
    // A reclaimed hold can be released by force like any other.
    command(&server, "FLUSHALL");
    wait_for_gate(&operator).await?;
    force_release(&operator, "a").await?;
    with_timeout("the loss notification", forced.lost()).await;

    command(&server, "FLUSHALL");
    assert!(operator.lock("b").try_lock().await?.is_none());
    assert_lost_and_free(forced, &operator).await?;
    Ok(kept.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn forced_hold_stays_released_if_its_holder_hears_of_the_restart_first() -> Result {
    let mut server = Server::start();
    let proxy = Proxy::to(server.port());
    let (holder, operator) = tokio::join!(connect(proxy.url()), connect(server.url()));
    let (exclusive, read) = (holder.lock("a").await?, holder.rw_lock("b").read().await?);
    proxy.go_silent();
    force_release(&operator, "a").await?;
    force_release(&operator, "b").await?;
    let snapshot = Snapshot::take(&server);
    let unsaved = operator.lock("c").await?;

    snapshot.restart(&mut server);
    proxy.heal();
    assert_lost_and_free(exclusive, &operator).await?;
    assert_lost_and_free(read, &operator).await?;
    Ok(unsaved.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn owner_reenters_only_the_live_holds_of_a_snapshot() -> Result {
    let mut server = Server::start();
    let (first, second) = tokio::join!(connect(server.url()), connect(server.url()));
    let owner = Owner::new();
    let ended = owner.scope(first.lock("a").lock()).await?;
    let live = owner.scope(first.lock("b").lock()).await?;
    let snapshot = Snapshot::take(&server);
    ended.unlock().await?;
    let successor = second.lock("a").await?;
    let successors_token = successor.token();
    successor.unlock().await?;

    snapshot.restart(&mut server);
    let next = with_timeout("the lock", owner.scope(second.lock("a").lock())).await?;
    assert!(next.token() > successors_token);
    let reentry = with_timeout("the re-entry", owner.scope(second.lock("b").lock())).await?;
    assert_eq!(reentry.token(), live.token());
    Ok(live.unlock().await?)
}

/// The write first looks as if its slot had migrated to a younger node. It then returns as from a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn unconfirmed_write_does_not_cost_its_owner_a_second_hold() -> Result {
    let server = Server::start();
    let (client, owner) = (connect(server.url()).await, Owner::new());
    let (lock, mut admin) = (client.rw_lock("a"), server.connection());
    let mut guard = owner.scope(lock.write().lock()).await?;
    let mut fields = admin.ok(&["HKEYS", "lockwright:{a}"]).strings();
    fields.retain(|it| it != "token");
    let value = admin.ok(&["HGET", "lockwright:{a}", &fields[0]]).text();
    let mut words = Vec::from_iter(value.splitn(4, ' '));
    words[2] = "1600000000000";
    let older_than_the_epoch = ["HSET", "lockwright:{a}", &fields[0], &words.join(" ")];

    admin.ok(&older_than_the_epoch);
    guard.downgrade().await?;
    admin.ok(&older_than_the_epoch);
    owner.scope(lock.read().lock()).await?.keep_for(60 * SECOND).await?;
    Ok(guard.unlock().await?)
}

/// The write belongs to no client, so nobody confirms or revokes it. Only the re-entry may be retried,
/// because `keep_for` follows work that has finished.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn refused_second_hold_leaves_the_first_intact() -> Result {
    let server = Server::start();
    let lock = connect(server.url()).await.rw_lock("a").read();
    let unconfirmed_write = "9000000000000 1000000000 1600000000000 former";
    let work = lock.call(async |_| {
        server
            .connection()
            .ok(&["HSET", "lockwright:{a}", "former/kept:1", unconfirmed_write]);
        let loan = with_timeout("the loan", Owner::new().scope(lock.lock())).await;
        assert!(matches!(loan, Err(LockError::Unavailable(_))), "{loan:?}");
        let kept = with_timeout("the refusal", lock.lock().await?.keep_for(60 * SECOND)).await;
        assert_eq!(kept, Err(LockError::Lost));
        Ok::<_, LockError>(())
    });
    Ok(work.await?)
}
