//! A load finishes on one thread, while another joins or closes its flight.

use std::future::ready;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::scheduler::{Race, explore};
use super::{KEY, MOMENT, Task};
use crate::SECOND;
use crate::cache::Cache;
use crate::error::LockError;
use crate::fleet::{Fleet, NEAR};

const OLD: u64 = 1;
const NEW: u64 = 2;

type Lookup<'a> = Task<'a, Result<Arc<u64>, LockError>>;

/// Returns a lookup whose load returns [`OLD`] at the next poll.
fn finishing_load<'a>(race: &Race, cache: &'a Cache<u64>) -> Lookup<'a> {
    let (finish, row) = oneshot::channel();
    let mut lookup = Task::new(cache.get(KEY, async { Ok(row.await.unwrap()) }));
    lookup.run_for(race, MOMENT);
    finish.send(OLD).unwrap();
    lookup
}

fn start_lookup(cache: &Cache<u64>) -> Lookup<'_> {
    let mut lookup = Task::new(cache.get(KEY, ready(Ok(NEW))));
    lookup.poll();
    lookup
}

#[test]
fn caller_that_joins_shares_the_load_or_its_entry() {
    explore(1, |race| {
        let cache = &Fleet::new(NEAR).client().cache;
        let mut leader = finishing_load(race, cache);
        let ((), other) = race.run(|| leader.poll(), || start_lookup(cache));
        assert_eq!(*other.finish_within(race, MOMENT).unwrap(), OLD);
    });
}

#[test]
fn value_does_not_survive_a_local_invalidation() {
    let removals: [fn(&Cache<u64>); 2] =
        [|cache| cache.invalidate_locally(KEY), Cache::clear_locally];
    for remove in removals {
        explore(1, |race| {
            let cache = &Fleet::new(NEAR).client().cache;
            let mut leader = finishing_load(race, cache);
            let remove_and_look_up = || {
                remove(cache);
                start_lookup(cache)
            };
            let ((), later) = race.run(|| leader.poll(), remove_and_look_up);
            assert_eq!(*later.finish(race).unwrap(), NEW);
            assert_eq!(*start_lookup(cache).finish(race).unwrap(), NEW);
        });
    }
}

#[test]
fn load_that_is_cancelled_for_a_writer_shares_nothing() {
    explore(1, |race| {
        let (fleet, limit) = (Fleet::new(NEAR), 5 * SECOND);
        let cache = &fleet.client().cache.lease(limit);
        let mut leader = finishing_load(race, cache);
        let mut write = tokio::spawn(fleet.client().write(0));
        race.block_on(sleep(limit));
        assert!(!write.is_finished());
        // The write has to wait if the other thread is preempted after the load has ended.
        let write_and_look_up = || {
            race.block_on(timeout(SECOND, &mut write)).ok()?.unwrap().unwrap();
            Some(start_lookup(cache))
        };
        let ((), later) = race.run(|| leader.poll(), write_and_look_up);
        let _ = leader.finish(race);
        let later = later.unwrap_or_else(|| {
            Task::new(write).finish(race).unwrap().unwrap();
            start_lookup(cache)
        });
        assert_eq!(*later.finish(race).unwrap(), NEW);
    });
}

#[test]
fn writer_that_arrives_as_a_value_is_stored_gets_the_key() {
    explore(1, |race| {
        let fleet = Fleet::new(NEAR);
        let cache = &fleet.client().cache;
        let mut leader = finishing_load(race, cache);
        let write = tokio::spawn(fleet.client().write(0));
        let deliver_and_sweep = || {
            race.block_on(sleep(MOMENT));
            cache.entry_count()
        };
        race.run(|| leader.poll(), deliver_and_sweep);
        Task::new(write).finish_within(race, 2 * MOMENT).unwrap().unwrap();
        assert_eq!(cache.entry_count(), 0);
    });
}
