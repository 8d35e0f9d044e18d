//! A guard is dropped on one thread, while the next task gives up or arrives on another.

use tokio::time::sleep;

use super::scheduler::{Race, explore};
use super::{MOMENT, Task};
use crate::fleet::{Fleet, NEAR};
use crate::protocol::Kind;

/// The two ways in which a hold passes between tasks: with the turn, or as a spare permit.
const KINDS: [Kind; 2] = [Kind::Exclusive, Kind::Semaphore { limit: 1 }];

fn is_free(race: &Race, fleet: &Fleet, kind: Kind) -> bool {
    race.block_on(sleep(MOMENT));
    race.block_on(fleet.client().lock(kind, "a").try_lock()).unwrap().is_some()
}

#[test]
fn hold_is_released_if_its_successor_gives_up() {
    for kind in KINDS {
        explore(2, |race| {
            let fleet = Fleet::new(NEAR);
            let lock = fleet.client().lock(kind, "a");
            let guard = race.block_on(lock.lock()).unwrap();
            let mut successor = Task::new(lock.lock());
            successor.poll();
            race.run(|| drop(guard), || drop(successor));
            assert!(is_free(race, &fleet, kind));
        });
    }
}

#[test]
fn hold_passes_over_a_successor_that_gives_up() {
    for kind in KINDS {
        explore(1, |race| {
            let fleet = Fleet::new(NEAR);
            let lock = fleet.client().lock(kind, "a");
            let guard = race.block_on(lock.lock()).unwrap();
            let token = guard.token();
            let (mut impatient, mut patient) = (Task::new(lock.lock()), Task::new(lock.lock()));
            impatient.poll();
            race.run(|| drop(guard), || (drop(impatient), patient.poll()));
            let guard = patient.finish_within(race, MOMENT).unwrap();
            assert!(guard.token() > token || kind.is_semaphore());
            assert!(!is_free(race, &fleet, kind) && guard.is_held());
            drop(guard);
            assert!(is_free(race, &fleet, kind));
        });
    }
}
