//! A listing in the background is cancelled once it has no reader, and no sooner.

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::SECOND;
use crate::fleet::{FAR, Fleet, NEAR};
use crate::protocol::Kind;

const KEYS: usize = 100;

#[tokio::test(start_paused = true)]
async fn finished_writes_leave_no_listings() {
    let fleet = Fleet::new(FAR);
    fleet.warm_clients(1, KEYS).await;
    let writer = fleet.client();
    fleet.listings.close();
    for key in 0..KEYS {
        writer.write(key).await.unwrap();
    }
    sleep(SECOND).await;
    assert_eq!(fleet.listings.waiting(), 0);
}

/// A batch of `write_all` gives up and retries in the same way.
#[tokio::test(start_paused = true)]
async fn successful_retry_cancels_the_listing_of_a_write_that_gave_up() {
    let fleet = Fleet::new(NEAR);
    let read = fleet.client().lock(Kind::Read, "a").lock().await.unwrap();
    let write = fleet.client().lock(Kind::Write, "a");
    fleet.listings.close();
    assert!(write.try_lock_for(SECOND / 2).await.unwrap().is_none());
    read.unlock().await.unwrap();
    sleep(SECOND).await;
    assert_eq!(fleet.listings.waiting(), 1);

    write.lock().await.unwrap().unlock().await.unwrap();
    assert_eq!(fleet.listings.waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn late_listings_still_clear_the_way_for_writes_that_gave_up() {
    let fleet = Fleet::new(NEAR);
    fleet.warm_clients(1, KEYS).await[0].kill();
    let writer = fleet.client();
    let write_each = || join_all((0..KEYS).map(|key| timeout(SECOND, writer.write(key))));
    fleet.listings.close();
    assert!(write_each().await.iter().all(Result::is_err));
    sleep(10 * SECOND).await;
    fleet.listings.open();
    sleep(SECOND).await;

    fleet.listings.close();
    assert!(write_each().await.iter().all(|outcome| *outcome == Ok(Ok(()))));
}

/// The head of a queue follows the holder's lease, to report a takeover.
#[tokio::test(start_paused = true)]
async fn long_wait_leaves_no_listings() {
    let fleet = Fleet::new(NEAR);
    let guard = fleet.client().lock(Kind::Exclusive, "a").lock().await.unwrap();
    fleet.listings.close();
    let waiter = tokio::spawn(fleet.client().lock(Kind::Exclusive, "a").lock());
    sleep(5 * SECOND).await;
    assert!(fleet.listings.waiting() > 0);

    guard.unlock().await.unwrap();
    let _guard = waiter.await.unwrap().unwrap();
    sleep(SECOND).await;
    assert_eq!(fleet.listings.waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn listings_of_deadlock_probes_do_not_pile_up() {
    let fleet = Fleet::new(NEAR);
    let session = fleet.client().table.session.clone();
    fleet.listings.close();
    let _awaited = session.list_probes(&"awaited".into(), SECOND);
    for key in 0..KEYS {
        session.list_probes(&key.to_string().into(), SECOND);
        sleep(SECOND).await;
    }
    // The latest one remains for other tasks to share.
    assert_eq!(fleet.listings.waiting(), 2);
}
