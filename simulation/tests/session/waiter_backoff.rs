//! The bounds for a waiter that backs off far back in a queue.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use simulation::LOCK_SCRIPT;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::engine::{IdlePolicy, LockTable, MIN_WINDOW, Session, SessionConfig};
use crate::error::LockError;
use crate::fleet::work;
use crate::locks::Lock;
use crate::node::Node;
use crate::protocol::timing::{GRACE_PERIOD, RECHECK_INTERVAL};
use crate::protocol::{HANDOFF_LEASE, Kind};
use crate::{MILLI, SECOND, transport};

const PLACES: u32 = 2;

/// Covers a few round trips.
const SLACK: Duration = Duration::from_millis(50);

/// Returns when the job was granted the lock.
type Job = JoinHandle<Result<Instant, LockError>>;

fn server() -> Arc<Node> {
    fastrand::seed(0);
    let node = Node::new(LOCK_SCRIPT);
    node.heal();
    *node.backoff_threshold.lock().unwrap() = NonZeroU32::new(PLACES).unwrap();
    node
}

/// Connects a client, and returns its handle of the fair lock.
fn connect(node: &Arc<Node>, id: &str) -> Lock {
    let config = SessionConfig {
        client_id: id.to_owned(),
        namespace: None,
        lease: 30 * SECOND,
        unavailable_after: 10 * SECOND,
        min_cache_window: MIN_WINDOW,
    };
    let session = Session::start(transport::open(node, id), config);
    let table = LockTable::new(session, IdlePolicy::Release);
    Lock::new(Kind::Fair, [table.entry("a".to_owned())])
}

async fn queue(lock: &Lock, length: Duration) -> Job {
    let job = tokio::spawn(lock.call(move |_| async move {
        let granted_at = Instant::now();
        work(length).await.map(|()| granted_at)
    }));
    sleep(SLACK).await;
    job
}

/// Queues enough jobs that a waiter behind them backs off for three minutes.
async fn backlog(lock: &Lock) -> Vec<Job> {
    let mut jobs = Vec::new();
    for _ in 0..10 * PLACES {
        jobs.push(queue(lock, Duration::ZERO).await);
    }
    jobs
}

/// Keeps the queue active: with its short lease, it rechecks ten times a second.
async fn eager_waiter(node: &Arc<Node>) -> Job {
    queue(&connect(node, "eager").lease(SECOND), Duration::ZERO).await
}

fn requests(node: &Node, id: &str) -> usize {
    node.connection(id).requests.load(Relaxed)
}

#[tokio::test(start_paused = true)]
async fn only_far_waiters_back_off_and_again_after_a_reconnect() {
    let node = server();
    let holder = connect(&node, "holder");
    let _guard = holder.lock().await.unwrap();
    let _front = [
        eager_waiter(&node).await,
        queue(&connect(&node, "near"), SECOND).await,
    ];
    let _backlog = backlog(&holder).await;
    let _far = queue(&connect(&node, "far"), SECOND).await;
    sleep(60 * SECOND).await;
    assert_eq!((requests(&node, "near"), requests(&node, "far")), (41, 1));

    node.disconnect(&node.connection("far"));
    node.reconnect(&node.connection("far"));
    sleep(60 * SECOND).await;
    assert_eq!(requests(&node, "far"), 2);
}

#[tokio::test(start_paused = true)]
async fn position_is_reported_throughout_and_refreshed_after_the_backoff() {
    let node = server();
    let holder = connect(&node, "holder");
    let _guard = holder.lock().await.unwrap();
    let (_eager, backlog) = (eager_waiter(&node).await, backlog(&holder).await);
    let positions = Arc::new(Mutex::new(Vec::new()));
    let report = {
        let positions = positions.clone();
        move |position| positions.lock().unwrap().push(position)
    };
    let _far = queue(&connect(&node, "far").on_wait(report), SECOND).await;
    backlog.iter().for_each(JoinHandle::abort);

    let rest = 20 * SECOND * (21 - PLACES) / PLACES;
    sleep(rest).await;
    let positions = positions.lock().unwrap();
    let (last, earlier) = positions.split_last().unwrap();
    assert!(*last == 1 && earlier.iter().all(|it| *it == 21));
    assert!(positions.len() as u32 * RECHECK_INTERVAL >= rest);
}

/// The waiters ahead leave or crash just before the holder's lease ends, at every phase of the polls.
#[tokio::test(start_paused = true)]
async fn dead_holder_is_noticed_within_a_recheck_interval() {
    for (phase, is_crash) in (0..30).flat_map(|it| [(it, false), (it, true)]) {
        let node = server();
        let _guard = connect(&node, "holder").lock().await.unwrap();
        let expiry = Instant::now() + 30 * SECOND;
        node.cut_off("holder");
        sleep(24 * SECOND + phase * 50 * MILLI).await;
        let mut ahead = backlog(&connect(&node, "backlog")).await;
        ahead.push(eager_waiter(&node).await);
        let far = queue(&connect(&node, "far"), SECOND).await;

        sleep_until(expiry - SLACK).await;
        assert_eq!(requests(&node, "far"), 1, "the waiter does not back off");
        let mut bound = RECHECK_INTERVAL + SLACK;
        if is_crash {
            bound += GRACE_PERIOD;
            node.close(&node.connection("backlog"));
            node.close(&node.connection("eager"));
        }
        ahead.iter().for_each(JoinHandle::abort);
        let delay = far.await.unwrap().unwrap() - expiry;
        assert!(delay <= bound, "{delay:?} in phase {phase}");
    }
}

/// The queue drains at once, up to a waiter that does not answer.
#[tokio::test(start_paused = true)]
async fn frozen_waiter_is_skipped_after_its_handoff_lease() {
    for phase in 0..30 {
        let node = server();
        let holder = connect(&node, "holder");
        let guard = holder.lock().await.unwrap();
        let _ahead = (eager_waiter(&node).await, backlog(&holder).await);
        let _frozen = queue(&connect(&node, "frozen"), SECOND).await;
        let far = queue(&connect(&node, "far"), SECOND).await;
        sleep(2 * SECOND + phase * 50 * MILLI).await;

        node.cut_off("frozen");
        let released_at = Instant::now();
        drop(guard);
        let delay = far.await.unwrap().unwrap() - released_at;
        let bound = HANDOFF_LEASE + RECHECK_INTERVAL + 6 * SLACK;
        assert!(delay <= bound, "{delay:?} in phase {phase}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_that_reaches_the_head_unawares_keeps_its_place() {
    let node = server();
    let holder = connect(&node, "holder");
    let guard = holder.lock().await.unwrap();
    let _ahead = (backlog(&holder).await, queue(&holder, 60 * SECOND).await);
    let far = queue(&connect(&node, "far"), SECOND).await;
    let behind = eager_waiter(&node).await;
    sleep(5 * SECOND).await;
    assert_eq!(requests(&node, "far"), 1, "the waiter does not back off");

    drop(guard);
    // The order alone shows nothing, because a fair waiter that is evicted returns to its position.
    sleep(HANDOFF_LEASE).await;
    assert!(requests(&node, "far") > 1, "no sign of life in time");
    assert!(far.await.unwrap().unwrap() < behind.await.unwrap().unwrap());
}

/// Returns when the first and the last of a client's waiters fail, after it is cut off.
async fn failures_in_an_outage(places: u32) -> RangeInclusive<Duration> {
    let node = server();
    *node.backoff_threshold.lock().unwrap() = NonZeroU32::new(places).unwrap();
    let holder = connect(&node, "holder");
    let _guard = holder.lock().await.unwrap();
    let _ahead = (eager_waiter(&node).await, backlog(&holder).await);
    let far = backlog(&connect(&node, "far")).await;
    sleep(2 * SECOND).await;
    assert_eq!(requests(&node, "far") == far.len(), places == PLACES);

    node.cut_off("far");
    let started = Instant::now();
    let failure = async |job: Job| {
        assert!(matches!(job.await.unwrap(), Err(LockError::Unavailable(_))));
        started.elapsed()
    };
    let delays = join_all(far.into_iter().map(failure)).await;
    *delays.iter().min().unwrap()..=*delays.iter().max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn outage_is_reported_at_most_an_interval_later() {
    let near = failures_in_an_outage(1000).await;
    let far = failures_in_an_outage(PLACES).await;
    println!("{far:?}, and {near:?} without backoff");
    assert!(*far.start() <= *near.start() + RECHECK_INTERVAL);
    assert!(*far.end() <= *near.end() + RECHECK_INTERVAL);
}
