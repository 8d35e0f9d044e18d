//! Two threads renew or release one ticket.

use tokio::time::sleep;

use super::scheduler::explore;
use super::{KEY, MOMENT, Task};
use crate::fleet::{Fleet, NEAR};
use crate::protocol::Kind;

#[test]
fn entry_is_confirmed_once() {
    explore(1, |race| {
        let fleet = Fleet::new(NEAR);
        let client = fleet.client();
        race.block_on(client.get(0)).unwrap();
        race.block_on(fleet.reconnect(MOMENT));
        race.block_on(sleep(MOMENT));
        fleet.server.take_usage();
        let peek = || client.cache.get_if_cached(KEY);
        race.run(peek, peek);
        race.block_on(sleep(MOMENT));
        assert_eq!(fleet.server.take_usage().requests, 1);
        assert!(peek().is_some());
    });
}

#[test]
fn unlock_that_races_with_close_leaves_no_hold() {
    explore(1, |race| {
        let fleet = Fleet::new(NEAR);
        let client = fleet.client();
        let guard = race.block_on(client.lock(Kind::Exclusive, "a").lock()).unwrap();
        let (mut unlock, mut close) = (Task::new(guard.unlock()), Task::new(client.close()));
        race.run(|| unlock.poll(), || close.poll());
        let _ = unlock.finish_within(race, MOMENT);
        close.finish_within(race, MOMENT);
        let lock = fleet.client().lock(Kind::Exclusive, "a");
        assert!(race.block_on(lock.try_lock()).unwrap().is_some());
    });
}

#[test]
fn acquire_that_races_with_close_leaves_no_hold() {
    explore(1, |race| {
        let fleet = Fleet::new(NEAR);
        let client = fleet.client();
        let mut acquire = Task::new(client.lock(Kind::Exclusive, "a").lock());
        let mut close = Task::new(client.close());
        race.run(|| acquire.poll(), || close.poll());
        close.finish_within(race, MOMENT);
        assert!(acquire.finish(race).is_err());
        let lock = fleet.client().lock(Kind::Exclusive, "a");
        assert!(race.block_on(lock.try_lock()).unwrap().is_some());
    });
}
