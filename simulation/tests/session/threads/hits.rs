//! A hit on one thread, while another removes or replaces the entry.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use super::scheduler::{Race, explore};
use super::{KEY, Task};
use crate::cache::Cache;
use crate::error::LockError;
use crate::fleet::{Fleet, NEAR};

async fn get(cache: &Cache<u64>, row: u64) -> u64 {
    *cache.get(KEY, ready(Ok::<_, LockError>(row))).await.unwrap()
}

fn warm_cache(race: &Race, fleet: &Fleet) -> Cache<u64> {
    let cache = fleet.client().cache;
    race.block_on(get(&cache, 1));
    assert!(cache.get_if_cached(KEY).is_some());
    cache
}

#[test]
fn no_hit_starts_after_a_writer_has_the_lock() {
    explore(1, |race| {
        let fleet = Fleet::new(NEAR);
        let (cache, writer) = (warm_cache(race, &fleet), fleet.client().cache);
        let is_locked = AtomicBool::new(false);
        let hit = || {
            let was_locked = is_locked.load(SeqCst);
            assert!(cache.get_if_cached(KEY).is_none() || !was_locked);
        };
        race.run(hit, || {
            let _guard = race.block_on(writer.write(KEY).lock()).unwrap();
            is_locked.store(true, SeqCst);
            assert_eq!(cache.entry_count(), 0);
        });
    });
}

#[test]
fn no_hit_finds_an_entry_that_another_thread_is_about_to_sweep() {
    for is_cleared in [false, true] {
        explore(1, |race| {
            let fleet = Fleet::new(NEAR);
            let (cache, writer) = (warm_cache(race, &fleet), fleet.client());
            match is_cleared {
                true => race.block_on(writer.import(0..1)).unwrap(),
                false => race.block_on(writer.write(0)).unwrap(),
            }
            let mut lookup = Task::new(get(&cache, 2));
            race.run(|| cache.entry_count(), || lookup.poll());
            assert_eq!(lookup.finish(race), 2);
        });
    }
}

#[test]
fn refresh_through_another_handle_leaves_no_gap() {
    explore(1, |race| {
        let cache = warm_cache(race, &Fleet::new(NEAR));
        let refresher = cache.clone().max_age(Duration::ZERO);
        let (hit, refreshed) = race.run(
            || cache.get_if_cached(KEY),
            || race.block_on(get(&refresher, 2)),
        );
        assert!(hit.is_some() && refreshed == 2);
    });
}
