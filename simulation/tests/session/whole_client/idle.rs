//! What the expiry of a whole cache costs the locks of its client.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::fleet::{Fleet, NEAR, Speed, work};
use crate::protocol::Kind;
use crate::{MILLI, SECOND};

const ENTRIES: usize = 10_000;

/// If all releases were sent at once, a lock would wait ten seconds behind them.
const SLOW: Speed = Speed {
    per_call: Duration::ZERO,
    per_request: MILLI,
    per_field: Duration::ZERO,
};

#[tokio::test(start_paused = true)]
async fn entries_that_expire_together_do_not_delay_locks() {
    let fleet = Fleet::new(NEAR);
    let client = fleet.warm_clients(1, ENTRIES).await.remove(0);
    fleet.server.set_speed(SLOW);
    let cache = client.cache.clone().max_idle(4 * SECOND);
    assert_eq!(cache.entry_count(), ENTRIES);

    let (lock, mut longest) = (client.lock(Kind::Fair, "jobs"), Duration::ZERO);
    for _ in 0..600 {
        let started = Instant::now();
        lock.call(|_| work(Duration::ZERO)).await.unwrap();
        longest = longest.max(started.elapsed());
        sleep(100 * MILLI).await;
    }
    println!("the slowest call took {longest:?}");
    assert!(longest < 250 * MILLI, "a call took {longest:?}");
    assert_eq!(cache.entry_count(), 0);
    for key in (0..ENTRIES).step_by(97) {
        let name = format!("c:{key:05}");
        assert_eq!(
            client.table.session.backend.holders(&name).await,
            Ok(Vec::new())
        );
    }
}
