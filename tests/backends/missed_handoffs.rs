//! Waiters keep their order if no message tells them of a handoff.
//!
//! A grant that nobody notices expires, and its waiter rejoins at the back. In each test, that is
//! behind another client, which never releases the lock.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::{Client, Lock};
use support::service::Service;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::Result;

const WAITERS: u32 = 40;

/// One release grants the lock to all of `client`'s waiters, after they have waited for `job`.
async fn assert_group_keeps_its_turn(
    holder: &Client,
    client: &Client,
    job: Duration,
    exclusive: fn(&Client) -> Lock,
    shared: fn(&Client) -> Lock,
) -> Result {
    let guard = exclusive(holder).await?;
    let waiters = Vec::from_iter((0..WAITERS).map(|_| tokio::spawn(shared(client).lock())));
    wait_for_waiters(holder, "a", waiters.len()).await;
    let _last = tokio::spawn(exclusive(holder).lock());
    wait_for_waiters(holder, "a", waiters.len() + 1).await;
    sleep(job).await;

    guard.unlock().await?;
    for guard in with_timeout("all waiters of the group", try_join_all(waiters)).await? {
        assert!(guard?.is_held());
    }
    Ok(())
}

async fn assert_pool_keeps_its_order(holder: &Client, client: &Client, job: Duration) -> Result {
    let all = |client: &Client| client.semaphore("a", WAITERS).weight(WAITERS).fair();
    let one = |client: &Client| client.semaphore("a", WAITERS).fair();
    assert_group_keeps_its_turn(holder, client, job, all, one).await
}

/// `remove_head` makes the client's oldest waiter rejoin behind its younger one.
async fn assert_younger_waiter_keeps_its_turn(
    holder: &Client,
    client: &Client,
    lock: fn(&Client) -> Lock,
    remove_head: impl AsyncFnOnce() -> Result,
) -> Result {
    let guard = lock(holder).await?;
    // With this lease it rechecks more often, so the younger one never happens to go first.
    let _oldest = tokio::spawn(lock(client).lease(Duration::from_secs(12)).lock());
    wait_for_waiters(holder, "a", 1).await;
    let younger = tokio::spawn(lock(client).lock());
    wait_for_waiters(holder, "a", 2).await;
    remove_head().await?;
    wait_for_waiters(holder, "a", 2).await;
    let _last = tokio::spawn(lock(holder).lock());
    wait_for_waiters(holder, "a", 3).await;

    guard.unlock().await?;
    assert!(with_timeout("the younger waiter", younger).await??.is_held());
    Ok(())
}

#[cfg(feature = "driver")]
mod redis {
    use support::resp::Connection;
    use support::server::Server;

    use super::*;

    /// A client in polling mode releases a lock without a message.
    async fn connect_silent(url: &str) -> Result<Client> {
        Ok(Client::connect(format!("{url}?polling=true")).await?)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis"]
    async fn pool_keeps_its_order_in_polling_mode() -> Result {
        let server = Server::start();
        let holder = connect_silent(&server.url()).await?;
        let client = connect_silent(&server.url()).await?;
        assert_pool_keeps_its_order(&holder, &client, Duration::ZERO).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis"]
    async fn younger_waiter_keeps_its_turn() -> Result {
        let server = Service::redisson();
        let url = server.url().replace("redisson://", "redis://");
        let (holder, client) = (connect_silent(&url).await?, Client::connect(&url).await?);
        // A fair waiter would return to the head. With a label, each task still has its own position.
        let lock = |client: &Client| client.lock("a").label("job");
        assert_younger_waiter_keeps_its_turn(&holder, &client, lock, async || {
            Connection::to(server.port()).ok(&["LPOP", "lockwright:{a}:queue"]);
            Ok(())
        })
        .await
    }
}

#[cfg(feature = "postgres")]
mod pooled_postgres {
    use super::*;
    use crate::postgres::POLLING_PERIOD;

    async fn assert_order_behind_a_job(job: Duration) -> Result {
        let server = Service::postgres();
        let pool = Service::pgbouncer(&server);
        let holder = Client::connect(server.url()).await?;
        assert_pool_keeps_its_order(&holder, &Client::connect(pool.url()).await?, job).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn pool_keeps_its_order() -> Result {
        assert_order_behind_a_job(Duration::ZERO).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn pool_keeps_its_order_after_polling_has_stopped() -> Result {
        assert_order_behind_a_job(POLLING_PERIOD).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn younger_waiter_keeps_its_turn_after_polling_has_stopped() -> Result {
        let server = Service::postgres();
        let pool = Service::pgbouncer(&server);
        let holder = Client::connect(server.url()).await?;
        let client = Client::connect(pool.url()).await?;
        let (admin, connection) =
            tokio_postgres::connect(&server.url(), tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        let lock = |client: &Client| client.fair_lock("a");
        assert_younger_waiter_keeps_its_turn(&holder, &client, lock, async || {
            sleep(POLLING_PERIOD).await;
            let sql = "DELETE FROM lockwright.ticket
                WHERE place = (SELECT min(place) FROM lockwright.ticket WHERE token IS NULL)";
            assert_eq!(admin.execute(sql, &[]).await?, 1);
            Ok(())
        })
        .await
    }
}
