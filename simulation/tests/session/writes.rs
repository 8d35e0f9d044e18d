//! `call_to_completion` detects a loss, and lets other clients in, although a task of its client waits.

use std::future::ready;

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::error::LockError;
use crate::fleet::{Client, Fleet, NEAR, Outcome, work};
use crate::protocol::{Kind, Operation, Request};
use crate::{MILLI, SECOND};

/// Removes the hold on "a" from the server, without a message to its holder.
pub async fn forget(client: Client) -> Outcome {
    let backend = &client.table.session.backend;
    let hold = backend.holders("a").await?.remove(0);
    backend
        .call(Operation::Release, &Request::for_ticket("a", &hold.ticket))
        .await?;
    Ok(())
}

pub fn is_interrupted(outcome: &Outcome) -> bool {
    matches!(outcome, Err(LockError::Interrupted { .. }))
}

#[tokio::test(start_paused = true)]
async fn write_whose_hold_was_forgotten_fails_although_a_task_waits() {
    for kind in [Kind::Exclusive, Kind::Write, Kind::Fair, Kind::Read] {
        let fleet = Fleet::new(NEAR);
        let lock = fleet.client().lock(kind, "a");
        let first = lock.call_to_completion(|_| forget(fleet.client()));
        let second = async {
            sleep(2 * NEAR).await;
            lock.call_to_completion(|_| work(SECOND)).await
        };
        let (first, second) = tokio::join!(biased; first, second);
        assert!(is_interrupted(&first), "{kind:?}: {first:?}");
        assert_eq!(second, Ok(()), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn batch_stops_at_the_first_write_after_its_hold_was_forgotten() {
    let (fleet, mut steps) = (Fleet::new(NEAR), 0);
    let lock = fleet.client().lock(Kind::Exclusive, "a");
    let batch = lock.call(async |_| {
        forget(fleet.client()).await?;
        for _ in 0..40 {
            steps += 1;
            lock.call_to_completion(|_| ready(Outcome::Ok(()))).await?;
        }
        Ok(())
    });
    assert!(is_interrupted(&batch.await));
    assert_eq!(steps, 1);
}

#[tokio::test(start_paused = true)]
async fn lock_that_encloses_a_write_is_released_although_a_task_waits() {
    let fleet = Fleet::new(NEAR);
    let client = fleet.client();
    let [outer, inner] = ["a", "b"].map(|name| client.lock(Kind::Exclusive, name));
    let first = outer.call(|_| inner.call_to_completion(|_| forget(fleet.client())));
    let (first, second) = tokio::join!(biased; first, outer.call(|_| work(MILLI)));
    assert!(is_interrupted(&first), "{first:?}");
    assert_eq!(second, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn another_client_gets_its_turn_between_local_writes() {
    let fleet = Fleet::new(NEAR);
    let lock = fleet.client().lock(Kind::Exclusive, "a");
    let writes = try_join_all((0..200).map(|_| lock.call_to_completion(|_| work(MILLI))));
    let other = async {
        sleep(2 * MILLI).await;
        timeout(
            9 * MILLI,
            fleet.client().lock(Kind::Exclusive, "a").call(|_| work(MILLI)),
        )
        .await
    };
    let (writes, other) = tokio::join!(biased; writes, other);
    assert_eq!((writes.map(drop), other), (Ok(()), Ok(Ok(()))));
}
