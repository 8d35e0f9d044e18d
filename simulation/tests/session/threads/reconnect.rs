//! A hold ends on one thread, while another handles a reconnect.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::scheduler::{Race, explore};
use super::{MOMENT, Task};
use crate::engine::Ticket;
use crate::error::{LockError, LossReason};
use crate::fleet::{Client, Fleet, NEAR, Outcome};
use crate::locks::{Guard, Held};
use crate::protocol::{Kind, Operation};

const KINDS: [Kind; 5] = [
    Kind::Exclusive,
    Kind::Fair,
    Kind::Read,
    Kind::Write,
    Kind::Semaphore { limit: 1 },
];

const KEEP_TIME: Duration = Duration::from_secs(60);

fn explore_each_kind(test: impl Fn(&Race, &Fleet, Kind)) {
    for kind in KINDS {
        println!("{kind:?}");
        explore(1, |race| test(race, &Fleet::new(NEAR), kind));
    }
}

fn acquire(race: &Race, fleet: &Fleet, kind: Kind) -> Guard {
    race.block_on(fleet.client().lock(kind, "a").lock()).unwrap()
}

fn acquire_with_ticket(race: &Race, client: &Client, kind: Kind) -> (Guard, Arc<Ticket>) {
    let guard = race.block_on(client.lock(kind, "a").lock()).unwrap();
    let ticket = guard.status().first.ticket();
    (guard, ticket)
}

fn is_locked(race: &Race, fleet: &Fleet) -> bool {
    race.block_on(fleet.client().lock(Kind::Exclusive, "a").is_locked()).unwrap()
}

async fn succeed(_: Held) -> Outcome {
    Ok(())
}

fn during_reconnect<T: Send>(
    race: &Race,
    fleet: &Fleet,
    ending: impl Future<Output = T> + Send,
) -> T {
    let mut ending = Task::new(ending);
    let reconnect = async {
        fleet.reconnect(MOMENT).await;
        sleep(MOMENT).await;
    };
    race.run(|| ending.poll(), || race.block_on(reconnect));
    ending.finish(race)
}

#[test]
fn unlock_reports_no_loss() {
    explore_each_kind(|race, fleet, kind| {
        let guard = acquire(race, fleet, kind);
        assert_eq!(during_reconnect(race, fleet, guard.unlock()), Ok(()));
        assert!(!is_locked(race, fleet));
    });
}

#[test]
fn call_is_not_interrupted() {
    explore_each_kind(|race, fleet, kind| {
        let guard = acquire(race, fleet, kind);
        assert_eq!(during_reconnect(race, fleet, guard.call(succeed)), Ok(()));
    });
}

#[test]
fn true_loss_is_reported_with_its_reason() {
    explore_each_kind(|race, fleet, kind| {
        let client = fleet.client();
        let (guard, ticket) = acquire_with_ticket(race, &client, kind);
        let session = &client.table.session;
        // Unlike a revocation, this sends the holder no event.
        race.block_on(session.backend.call(Operation::Release, &ticket.request))
            .unwrap();

        let mut call = Task::new(guard.call(succeed));
        race.run(|| call.poll(), || ticket.mark_unconfirmed());
        let error = LockError::Interrupted {
            lock: "a".to_owned(),
            reason: LossReason::Forgotten,
        };
        assert_eq!(call.finish(race), Err(error));
    });
}

/// The hold ends in a task of the runtime, which only one thread can drive. So the other thread
/// does to the ticket what the event's handler would.
#[test]
fn call_to_completion_is_not_interrupted() {
    explore_each_kind(|race, fleet, kind| {
        let client = fleet.client();
        let (guard, ticket) = acquire_with_ticket(race, &client, kind);
        let (outcome, ()) = race.run(
            || race.block_on(guard.call_to_completion(succeed)),
            || ticket.mark_unconfirmed(),
        );
        assert_eq!(outcome, Ok(()));
    });
}

#[test]
fn local_handoff_fails_neither_task() {
    explore_each_kind(|race, fleet, kind| {
        let lock = fleet.client().lock(kind, "a");
        let guard = race.block_on(lock.lock()).unwrap();
        let mut successor = Task::new(lock.lock());
        successor.poll();
        assert_eq!(during_reconnect(race, fleet, guard.unlock()), Ok(()));
        let guard = successor.finish(race).unwrap();
        assert!(is_locked(race, fleet));
        assert_eq!(race.block_on(guard.unlock()), Ok(()));
    });
}

#[test]
fn keep_for_keeps_the_lock() {
    explore_each_kind(|race, fleet, kind| {
        let keep = acquire(race, fleet, kind).keep_for(KEEP_TIME);
        assert_eq!(during_reconnect(race, fleet, keep), Ok(()));
        assert!(is_locked(race, fleet));
    });
}

#[test]
fn detach_keeps_the_lock() {
    explore_each_kind(|race, fleet, kind| {
        let detach = acquire(race, fleet, kind).detach(KEEP_TIME);
        let _detached = during_reconnect(race, fleet, detach).unwrap();
        assert!(is_locked(race, fleet));
    });
}

#[test]
fn downgrade_keeps_the_lock() {
    explore(1, |race| {
        let fleet = Fleet::new(NEAR);
        let mut guard = acquire(race, &fleet, Kind::Write);
        assert_eq!(during_reconnect(race, &fleet, guard.downgrade()), Ok(()));
        assert_eq!(race.block_on(guard.unlock()), Ok(()));
    });
}

/// The write hold also ends in a task of the runtime.
#[test]
fn downgrade_admits_readers() {
    explore(1, |race| {
        let fleet = Fleet::new(NEAR);
        let client = fleet.client();
        let (mut guard, ticket) = acquire_with_ticket(race, &client, Kind::Write);
        let (outcome, ()) = race.run(
            || race.block_on(guard.downgrade()),
            || ticket.mark_unconfirmed(),
        );
        assert_eq!(outcome, Ok(()));
        let read = fleet.client().lock(Kind::Read, "a");
        assert!(race.block_on(read.try_lock()).unwrap().is_some());
        assert_eq!(race.block_on(guard.unlock()), Ok(()));
    });
}
