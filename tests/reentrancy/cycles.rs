//! The warning for calls that wait for each other's locks, and the long waits that must not cause it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use lockwright::{Client, Lock, LockError};
use support::logs;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use crate::waiting::warnings;
use crate::{Result, SECOND, clients};

/// The manual's bound for the warning.
const BOUND: Duration = Duration::from_secs(15);
const LONG: Duration = Duration::from_secs(120);

type Outcome = std::result::Result<(), LockError>;
type Work = BoxFuture<'static, Outcome>;

fn rest(length: Duration) -> Work {
    sleep(length).map(Ok).boxed()
}

fn later(seconds: u32, work: Work) -> Work {
    sleep(seconds * SECOND).then(|()| work).boxed()
}

fn call(lock: Lock, work: Work) -> Work {
    lock.call(|_| work).boxed()
}

fn take(lock: Lock) -> Work {
    call(lock, rest(Duration::ZERO))
}

/// Holds `outer`, and waits for `inner` after a second.
fn nest(outer: Lock, inner: Lock) -> Work {
    call(outer, later(1, take(inner)))
}

fn all(branches: impl IntoIterator<Item = Work>) -> Work {
    try_join_all(branches).map(|result| result.map(drop)).boxed()
}

/// Runs a program that hangs, and returns the fields of its warnings.
async fn logged_by(program: Work) -> Vec<String> {
    let _collecting = logs::collect();
    assert!(timeout(BOUND, program).await.is_err(), "the program ends");
    let fields = |line: &String| line[line.find("lock=").unwrap()..].trim().replace('"', "");
    Vec::from_iter(BTreeSet::from_iter(warnings().iter().map(fields)))
}

async fn assert_quiet(program: Work) -> Result {
    let _collecting = logs::collect();
    timeout(10 * LONG, program).await??;
    assert_eq!(warnings(), [""; 0]);
    Ok(())
}

const BOTH_ORDERS: [&str; 2] = ["lock=a held=b", "lock=b held=a"];

#[tokio::test(start_paused = true)]
async fn opposite_orders_are_logged_in_one_client_and_in_two() {
    let kinds: [fn(&Client, &str) -> Lock; 3] = [
        |client, name| client.lock(name),
        |client, name| client.fair_lock(name),
        |client, name| client.rw_lock(name).write(),
    ];
    for lock in kinds {
        for other in [0, 1] {
            let hosts = clients::<2>().await;
            let nest = |host, outer, inner| nest(lock(host, outer), lock(host, inner));
            let cycle = all([nest(&hosts[0], "a", "b"), nest(&hosts[other], "b", "a")]);
            assert_eq!(logged_by(cycle).await, BOTH_ORDERS);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn long_cycle_names_each_step_and_no_call_behind_it() {
    let [client] = clients().await;
    let lock = |number: usize| client.lock(format!("n{number:02}"));
    let cycle = (0..30).map(|at| nest(lock(at), lock((at + 1) % 30)));
    let behind = [nest(lock(98), lock(0)), nest(lock(99), lock(98))];
    let logged = logged_by(all(cycle.chain(behind))).await;
    let step = |at| format!("lock=n{at:02} held=n{:02}", (at + 29) % 30);
    assert_eq!(logged, Vec::from_iter((0..30).map(step)));
}

#[tokio::test(start_paused = true)]
async fn cycle_that_closes_after_a_long_wait_is_logged() -> Result {
    let [client] = clients().await;
    let lock = |name| client.lock(name);
    let slow = call(lock("b"), later(LONG.as_secs() as u32, take(lock("a"))));
    let mut program = all([nest(lock("a"), lock("b")), slow]);
    assert!(timeout(LONG, &mut program).await.is_err());
    assert!(logged_by(program).await.contains(&"lock=a held=b".to_owned()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn warning_repeats_once_per_interval_and_nothing_fails() -> Result {
    let (_collecting, [client]) = (logs::collect(), clients().await);
    let (gate, ledger) = (client.rw_lock("gate"), client.lock("ledger"));
    let readers = (0..50).map(|_| nest(gate.read(), ledger.clone()));
    let writer = call(ledger.clone(), later(1, take(gate.write())));
    let writer = timeout(60 * SECOND, writer).map(|result| {
        assert!(result.is_err(), "{result:?}");
        Ok(())
    });
    all(readers.chain([writer.boxed()])).await?;

    let logged = warnings();
    let of_readers = logged.iter().filter(|line| line.contains(r#"lock="ledger" held="gate""#));
    assert!((5..=6).contains(&of_readers.count()), "{logged:?}");
    assert!(logged.iter().all(|line| line.contains("lock_all")));
    sleep(LONG).await;
    assert_eq!(warnings(), logged);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn multi_lock_that_reenters_one_name_is_logged() {
    let [one, other] = clients().await;
    let both = nest(one.lock("a"), one.lock_all(["a", "b"]));
    let logged = logged_by(all([both, nest(other.lock("b"), other.lock("a"))])).await;
    assert_eq!(logged, BOTH_ORDERS);
}

#[tokio::test(start_paused = true)]
async fn siblings_in_opposite_orders_are_logged() {
    for is_read in [false, true] {
        let [client] = clients().await;
        let (a, b) = (client.rw_lock("a"), client.lock("b"));
        let inner = if is_read { a.read() } else { a.write() };
        let siblings = all([nest(a.write(), b.clone()), nest(b, inner)]);
        assert_eq!(logged_by(call(a.write(), siblings)).await, BOTH_ORDERS);
    }
}

#[tokio::test(start_paused = true)]
async fn chain_behind_a_long_batch_is_quiet() -> Result {
    let [client] = clients().await;
    let lock = |name| client.lock(name);
    let chain = [("a", "b"), ("b", "c"), ("c", "d"), ("z", "a")];
    let chain = chain.map(|(outer, inner)| nest(lock(outer), lock(inner)));
    assert_quiet(all([call(lock("d"), rest(LONG)), all(chain)])).await
}

/// The holder of `b` waits for the first sibling, and not for the one that waits for `b`.
#[tokio::test(start_paused = true)]
async fn siblings_that_take_turns_are_quiet() -> Result {
    let [client, other] = clients().await;
    let lock = |name| client.lock(name);
    let siblings = all([
        call(lock("a"), rest(LONG)),
        nest(lock("b"), lock("a")),
        later(2, take(lock("b"))),
    ]);
    let outsider = later(2, take(other.lock("a")));
    assert_quiet(all([call(lock("a"), siblings), outsider])).await
}

/// The holder of `b` reads `a` as soon as the slow write has ended, beside the reader that waits for it.
#[tokio::test(start_paused = true)]
async fn reader_that_waits_only_for_a_writing_sibling_is_quiet() -> Result {
    let [client] = clients().await;
    let (a, b) = (client.rw_lock("a"), client.lock("b"));
    let within_read = all([call(a.write(), rest(LONG)), later(2, take(b.clone()))]);
    let siblings = all([call(a.read(), within_read), nest(b, a.read())]);
    assert_quiet(call(a.write(), siblings)).await
}

#[tokio::test(start_paused = true)]
async fn same_names_on_another_backend_are_quiet() -> Result {
    let ([here], [there]) = (clients().await, clients().await);
    let program = ["a", "b"].into_iter().zip(["b", "a"]).flat_map(|(outer, inner)| {
        [
            nest(here.lock(outer), there.lock(inner)),
            later(1, take(here.lock(outer))),
            call(there.lock(inner), rest(LONG)),
        ]
    });
    assert_quiet(all(program)).await
}

#[tokio::test(start_paused = true)]
async fn probes_take_no_position_and_are_not_listed() -> Result {
    let [client, other] = clients().await;
    let cycle = all([
        nest(client.fair_lock("a"), client.fair_lock("b")),
        nest(other.fair_lock("b"), other.fair_lock("a")),
    ]);
    let _cycle = tokio::spawn(cycle);
    sleep(BOUND).await;
    let locks = client.inspect("*").await?;
    let queues = locks.iter().map(|it| (&*it.name, it.holders.len(), it.waiters.len()));
    assert_eq!(Vec::from_iter(queues), [("a", 1, 1), ("b", 1, 1)]);

    let (report, positions) = std::sync::mpsc::channel();
    let last = client.fair_lock("a").on_wait(move |ahead| report.send(ahead).unwrap());
    assert!(last.try_lock_for(2 * BOUND).await?.is_none());
    assert_eq!(BTreeSet::from_iter(positions.try_iter()), [1].into());
    Ok(())
}

/// Each package needs all later ones, and is resolved once.
struct Resolver {
    lock: Lock,
    resolved: [OnceCell<()>; 3],
    locks_first: bool,
}

impl Resolver {
    fn resolve(&self, package: usize) -> BoxFuture<'_, Outcome> {
        let work = async move {
            sleep(SECOND).await;
            let later = (package + 1..self.resolved.len()).map(|it| self.resolve(it));
            try_join_all(later).await.map(drop)
        };
        let cell = &self.resolved[package];
        let resolved = match self.locks_first {
            true => self.lock.call(|_| cell.get_or_try_init(|| work)).boxed(),
            false => cell.get_or_try_init(|| self.lock.call(|_| work)).boxed(),
        };
        resolved.map(|result| result.copied()).boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn siblings_share_a_cell_only_within_the_lock() {
    for locks_first in [false, true] {
        let [client] = clients().await;
        let resolver = Resolver {
            lock: client.lock("project"),
            resolved: Default::default(),
            locks_first,
        };
        let ends = matches!(timeout(LONG, resolver.resolve(0)).await, Ok(Ok(())));
        assert_eq!(ends, locks_first);
    }
}
