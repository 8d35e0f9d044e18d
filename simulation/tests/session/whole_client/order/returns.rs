//! Fixed scenarios in which a waiter returns after its entry was removed.

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Primitive, Rechecks, Site};
use crate::fleet::{Fleet, NEAR};
use crate::protocol::timing::RECHECK_INTERVAL;
use crate::protocol::{Kind, Operation, Request};
use crate::{MILLI, SECOND};

#[tokio::test(start_paused = true)]
async fn runner_that_keeps_leaving_returns_to_its_position_once() {
    let mut site = Site::new(Primitive::Lock, Rechecks::Regular, 2);
    let _gate = site.lock(1, true).await.unwrap();
    for runner in [0, 1, 1] {
        site.submit(runner, SECOND).await;
    }
    let position = || {
        let waiters = site.node.inspect("a").unwrap().waiters;
        waiters.iter().position(|it| it.ticket.starts_with("c0:"))
    };
    for expected in [0, 2] {
        sleep(2 * RECHECK_INTERVAL).await;
        let evicted = async {
            sleep(9 * SECOND).await;
            assert_eq!(position(), None);
        };
        tokio::join!(site.disconnect(0, 9 * SECOND + MILLI), evicted);
        sleep(2 * SECOND).await;
        assert_eq!(position(), Some(expected));
    }
}

/// Only the runner's first waiter rechecks, and it is granted without a pause.
#[tokio::test(start_paused = true)]
async fn readers_return_together_if_a_newcomer_has_come_first() {
    let site = Site::new(Primitive::ReadWrite, Rechecks::Regular, 2);
    let _gate = site.lock(1, true).await.unwrap();
    let readers = tokio::spawn(join_all((0..10).map(|_| site.lock(0, false).lock())));
    sleep(SECOND).await;
    site.delete_lock();
    let _newcomer = site.lock(1, false).await.unwrap();
    let guards = timeout(RECHECK_INTERVAL, readers).await.expect("one recheck should suffice");
    assert!(guards.unwrap().iter().all(Result::is_ok));
}

/// The reader returns after a reconnect. Otherwise the missing entry would wake all of the client's
/// waiters, including this one.
#[tokio::test(start_paused = true)]
async fn returning_reader_needs_no_message_for_its_grant() {
    let fleet = Fleet::new(NEAR);
    let (holder, runner) = (fleet.client(), fleet.client());
    let gate = holder.lock(Kind::Write, "a").await.unwrap();
    let read = tokio::spawn(runner.lock(Kind::Read, "a").fair().lock());
    sleep(SECOND).await;
    runner.lose_messages();
    runner.kill(); // until the reconnect below
    let backend = &holder.table.session.backend;
    let waiter = backend.inspect_one("a").await.unwrap().unwrap().waiters.remove(0);
    let eviction = Request::for_ticket("a", &waiter.ticket);
    backend.call(Operation::Revoke, &eviction).await.unwrap();
    gate.unlock().await.unwrap();
    fleet.reconnect(MILLI).await;
    let read = timeout(100 * MILLI, read).await.expect("it should not wait for a recheck");
    assert!(read.unwrap().is_ok());
}
