//! A client's first waiter rechecks for the others, also while the queue moves.

use futures_util::future::try_join_all;

use crate::MILLI;
use crate::fleet::{FAR, Fleet, work};
use crate::protocol::Kind;

/// Nearly every recheck of the first waiter races with its handoff, although no message is lost.
#[tokio::test(start_paused = true)]
async fn busy_pool_drains_without_rechecks_from_every_waiter() {
    const JOBS: usize = 600;
    let fleet = Fleet::new(FAR);
    let pool = fleet.client().lock(Kind::Semaphore { limit: 4 }, "a").fair();
    let job = |number: usize| tokio::spawn(pool.call(move |_| work(number as u32 % 7 * MILLI)));
    for outcome in try_join_all((0..JOBS).map(job)).await.unwrap() {
        assert_eq!(outcome, Ok(()));
    }
    // Each sends an acquire and a release. After a long wait, it also confirms its handoff.
    let requests = fleet.server.take_usage().requests;
    assert!(requests <= 3 * JOBS, "{requests} requests");
}
