//! Keyed caches whose clients are cut off without noticing, so that only leases protect them.
//!
//! No read may be older than the last completed write or clearing. A crashed reader must not block a
//! writer for more than its volume lease, nor another reader for a second. Each [`Bug`] breaks one
//! rule of the protocol, and has to be detected.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use simulation::{LOCK_SCRIPT, seeds};
use tokio::time::{Instant, sleep, timeout};

use crate::cache::{Cache, LoadError};
use crate::clock::Clock;
use crate::engine::{IdlePolicy, LockTable, MIN_WINDOW, Session, SessionConfig, cache_timing};
use crate::error::LockError;
use crate::node::Node;
use crate::protocol::timing::COVERED_LEASE;
use crate::protocol::{
    Backend, Capabilities, Grant, Kind, LockInfo, Operation, Reply, Request, Result,
};
use crate::protocol::{generation, volume};
use crate::{MILLI, SECOND, one_in, pick, transport, up_to};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// A blocked writer checks the volume lease once a second.
const CHECK_ALLOWANCE: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    WriterIgnoresVolumeLease,
    ReaderIgnoresVolumeLease,
    EntriesAreNotRenewed,
    /// A lapsed entry is reused although a writer has revoked its hold.
    RevocationGoesUnnoticed,
    ReaderDoesNotHoldGeneration,
    WriterNeverStepsAside,
    /// Like a writer that is paused in the queue. That is safe, but slow.
    WriterNeverRevokes,
}

/// Injects a bug into a client, by answering a request in place of the server.
struct Faulty {
    inner: Arc<dyn Backend>,
    bug: Option<Bug>,
    event_delay: Duration,
    /// How long each call waits before it runs, as on a slow disk.
    commit_time: Arc<Mutex<Duration>>,
}

#[async_trait]
impl Backend for Faulty {
    fn capabilities(&self) -> Capabilities {
        let Capabilities { name, features, .. } = self.inner.capabilities();
        Capabilities {
            event_delay: match self.bug {
                Some(Bug::WriterNeverStepsAside) => COVERED_LEASE,
                _ => self.event_delay,
            },
            ..Capabilities::new(name, features)
        }
    }

    fn clock(&self) -> Clock {
        self.inner.clock()
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        let commit_time = *self.commit_time.lock().unwrap();
        if !commit_time.is_zero() {
            sleep(commit_time).await;
        }
        let is_volume = request.lock.starts_with(volume::PREFIX);
        let is_faked = match (self.bug, operation) {
            (Some(Bug::WriterIgnoresVolumeLease), Operation::TryAcquire) => {
                is_volume && request.kind == Kind::Read
            }
            (Some(Bug::ReaderIgnoresVolumeLease), Operation::Renew) => is_volume,
            (Some(Bug::EntriesAreNotRenewed), Operation::Renew) => request.lease == COVERED_LEASE,
            (Some(Bug::ReaderDoesNotHoldGeneration), Operation::TryAcquire | Operation::Renew) => {
                request.lock.starts_with(generation::PREFIX)
            }
            _ => false,
        };
        if !is_faked {
            let reply = self.inner.call(operation, request).await;
            let hides_revocation = self.bug == Some(Bug::RevocationGoesUnnoticed)
                && operation == Operation::Renew
                && request.lease == COVERED_LEASE;
            if !(hides_revocation && reply == Ok(Reply::NotHeld)) {
                return reply;
            }
        }
        Ok(Reply::Granted(Grant {
            token: 1,
            is_contended: false,
            lease: request.lease,
        }))
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        match self.bug {
            Some(Bug::WriterNeverRevokes) => Ok(Vec::new()),
            _ => self.inner.inspect(pattern).await,
        }
    }
}

#[derive(Clone)]
struct Process {
    id: String,
    cache: Cache<u64>,
    rows: Arc<Mutex<BTreeMap<&'static str, Row>>>,
}

/// The number of a key's changes, which serves as its value.
#[derive(Clone, Copy, Default)]
struct Row {
    committed: u64,
    /// The latest change that every lookup must see.
    completed: u64,
}

impl Process {
    fn row(&self, key: &'static str) -> Row {
        *self.rows.lock().unwrap().entry(key).or_default()
    }

    async fn read(&self, key: &'static str) {
        let expected = self.row(key).completed;
        let load = || {
            let value = self.row(key).committed;
            async move {
                sleep(up_to(pick(&[1, 20, 2000]) * MILLI)).await;
                if one_in(10) { Err(()) } else { Ok(value) }
            }
        };
        let caller_timeout = up_to(pick(&[10, 3000]) * MILLI);
        match timeout(caller_timeout, self.cache.get_with(key, load)).await {
            Ok(Ok(value)) => assert!(*value >= expected, "stale read of {key} in {}", self.id),
            Ok(Err(LoadError::Lock(LockError::Unavailable(_) | LockError::Lost))) => {}
            Ok(Err(LoadError::Lock(error))) => panic!("{error}"),
            Ok(Err(LoadError::Load(_))) | Err(_) => {}
        }
    }

    /// Returns whether the lock was acquired in time.
    async fn write(&self, keys: &[&'static str], limit: Duration) -> bool {
        let Ok(Some(guard)) = self.cache.write_all(keys).try_lock_for(limit).await else {
            return false;
        };
        sleep(up_to(20 * MILLI)).await;
        if guard.is_held() {
            keys.iter().for_each(|key| self.complete(key, self.commit(key)));
        }
        true
    }

    /// Changes a key without its lock. The change counts once every cache has been cleared.
    async fn import(&self, key: &'static str) {
        let version = self.commit(key);
        if let Ok(Ok(())) = timeout(20 * SECOND, self.cache.clear_everywhere()).await {
            self.complete(key, version);
        }
    }

    fn commit(&self, key: &'static str) -> u64 {
        let mut rows = self.rows.lock().unwrap();
        let row = rows.entry(key).or_default();
        row.committed += 1;
        row.committed
    }

    fn complete(&self, key: &'static str, version: u64) {
        let mut rows = self.rows.lock().unwrap();
        let row = rows.entry(key).or_default();
        row.completed = row.completed.max(version);
    }

    /// Returns the longest that a lookup has taken until `is_done`.
    async fn slowest_lookup(&self, key: &'static str, is_done: impl Fn() -> bool) -> Duration {
        let mut slowest = Duration::ZERO;
        while !is_done() {
            let started = Instant::now();
            self.cache
                .get(key, async { Ok::<_, LockError>(self.row(key).committed) })
                .await
                .unwrap();
            slowest = slowest.max(started.elapsed());
            sleep(50 * MILLI).await;
        }
        slowest
    }

    async fn keep_reading(self, until: Instant) {
        while Instant::now() < until {
            self.read(pick(&KEYS)).await;
            sleep(up_to(SECOND)).await;
        }
    }

    async fn keep_writing(self, until: Instant) {
        while Instant::now() < until {
            sleep(up_to(10 * SECOND)).await;
            let first = fastrand::usize(..KEYS.len());
            let last = if one_in(4) { KEYS.len() - 1 } else { first };
            let limit = up_to(pick(&[1, 20]) * SECOND);
            if one_in(6) {
                self.import(KEYS[first]).await;
            } else {
                self.write(&KEYS[first..=last], limit).await;
            }
        }
    }
}

/// Panics on a violation.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(seed: u64, bug: Option<Bug>) {
    fastrand::seed(seed);
    let (node, rows) = (Node::new(LOCK_SCRIPT), Arc::default());
    let lease = pick(&[2, 6, 30]) * SECOND;
    let volume_lease = lease.min(cache_timing::LEASE);
    let start = |id: &str, bug| {
        let mut handle = transport::open(&node, id);
        handle.backend = Arc::new(Faulty {
            inner: handle.backend,
            bug,
            event_delay: Duration::ZERO,
            commit_time: Arc::default(),
        });
        let config = SessionConfig {
            client_id: id.to_owned(),
            namespace: None,
            lease,
            unavailable_after: 3 * SECOND,
            min_cache_window: MIN_WINDOW,
        };
        let table = LockTable::new(Session::start(handle, config), IdlePolicy::Release);
        Process {
            id: id.to_owned(),
            cache: Cache::new(table, "c".to_owned(), KEYS.len() - 1),
            rows: Arc::clone(&rows),
        }
    };
    let passive = start("passive", bug.or(Some(Bug::WriterNeverRevokes)));
    let processes = [start("one", bug), start("other", bug), passive];

    let until = Instant::now() + 8 * volume_lease;
    let mut tasks = tokio::task::JoinSet::new();
    for process in &processes {
        tasks.spawn(process.clone().keep_reading(until));
        tasks.spawn(process.clone().keep_reading(until));
        tasks.spawn(process.clone().keep_writing(until));
    }
    while Instant::now() < until {
        node.break_one_connection(up_to(3 * volume_lease)).await;
    }
    tasks.join_all().await;

    // Without faults, let the delayed requests and the writers of that phase run out.
    node.heal();
    sleep(60 * SECOND).await;
    let ([writer, reader, passive], key) = (&processes, pick(&KEYS));
    for _ in 0..5 {
        reader.read(key).await;
    }
    sleep(3 * SECOND).await;
    if seed.is_multiple_of(8) {
        sleep(COVERED_LEASE).await;
    }
    node.cut_off(&reader.id);
    let is_behind_passive = one_in(3);
    if is_behind_passive {
        let passive = passive.clone();
        tokio::spawn(async move { passive.write(&[key], COVERED_LEASE).await });
        sleep(100 * MILLI).await;
    }
    let write = {
        let writer = writer.clone();
        tokio::spawn(async move { writer.write(&[key], volume_lease + CHECK_ALLOWANCE).await })
    };
    // A passive writer stays in the queue, and so stalls the lookups.
    if !is_behind_passive && bug != Some(Bug::WriterNeverRevokes) {
        let slowest = passive.slowest_lookup(key, || write.is_finished()).await;
        assert!(
            slowest < SECOND,
            "a crashed reader stalled a lookup for {slowest:?}"
        );
    }
    let is_written = write.await.unwrap();
    reader.read(key).await;
    assert!(is_written, "a crashed reader blocked a writer");
}

#[test]
fn caches_stay_fresh_and_writers_proceed() {
    // These histories are much longer than the others.
    for seed in seeds(200).step_by(25) {
        println!("LOCKWRIGHT_SEED={seed}");
        run(seed, None);
    }
}

#[tokio::test(start_paused = true)]
async fn write_of_many_cached_keys_waits_for_them_together() {
    let node = Node::new(LOCK_SCRIPT);
    node.heal();
    let [reader, writer] = ["reader", "writer"].map(|id| {
        let config = SessionConfig {
            client_id: id.to_owned(),
            namespace: None,
            lease: 30 * SECOND,
            unavailable_after: 3 * SECOND,
            min_cache_window: MIN_WINDOW,
        };
        let session = Session::start(transport::open(&node, id), config);
        Cache::new(
            LockTable::new(session, IdlePolicy::Release),
            "c".to_owned(),
            200,
        )
    });
    let mut times = Vec::new();
    for count in [2, 200] {
        let keys: Vec<_> = (0..count).map(|key| format!("{count}-{key}")).collect();
        let load = async |keys: Vec<String>| Ok::<_, ()>(keys.into_iter().map(|key| (key, 0)));
        reader.get_many_with(&keys, load).await.unwrap();
        let started = Instant::now();
        let _guard = writer.write_all(&keys).await.unwrap();
        times.push(started.elapsed());
    }
    assert!(times[1] < 10 * times[0], "{times:?}");
}

fn reader_and_writer(
    node: &Arc<Node>,
    event_delay: Duration,
    commit_time: &Arc<Mutex<Duration>>,
) -> [Cache<u64>; 2] {
    ["reader", "writer"].map(|id| {
        let mut handle = transport::open(node, id);
        handle.backend = Arc::new(Faulty {
            inner: handle.backend,
            bug: None,
            event_delay,
            commit_time: commit_time.clone(),
        });
        let config = SessionConfig {
            client_id: id.to_owned(),
            namespace: None,
            lease: 30 * SECOND,
            unavailable_after: 20 * SECOND,
            min_cache_window: MIN_WINDOW,
        };
        let table = LockTable::new(Session::start(handle, config), IdlePolicy::Release);
        Cache::new(table, "c".to_owned(), 1)
    })
}

/// Behind a PostgreSQL pooler, a holder asks once a second whether a writer is queued just then.
#[tokio::test(start_paused = true)]
async fn writer_stays_queued_until_a_polling_reader_can_have_heard_of_it() {
    let node = Node::new(LOCK_SCRIPT);
    node.heal();
    let [reader, writer] = reader_and_writer(&node, SECOND, &Arc::default());
    reader.get_with("a", || async { Ok::<_, ()>(0) }).await.unwrap();
    let observer = transport::open(&node, "observer").backend;
    node.cut_off("reader");
    tokio::spawn(async move { writer.write("a").await.map(drop) });
    for (delay, waiters) in [(1200 * MILLI, 1), (SECOND, 0)] {
        sleep(delay).await;
        let lock = observer.inspect_one("c:a").await.unwrap().unwrap();
        assert_eq!(lock.waiters.len(), waiters);
    }
}

/// A reader that has cached a key, and a writer, on a server that can be slowed down.
struct SlowServer {
    node: Arc<Node>,
    commit_time: Arc<Mutex<Duration>>,
    reader: Cache<u64>,
    writer: Cache<u64>,
}

impl SlowServer {
    async fn start() -> Self {
        let (node, commit_time) = (Node::new(LOCK_SCRIPT), Arc::new(Mutex::default()));
        node.heal();
        let [reader, writer] = reader_and_writer(&node, Duration::ZERO, &commit_time);
        // The test outlasts the default expiry.
        let reader = reader.max_age(Duration::MAX);
        reader.get_with("a", || async { Ok::<_, ()>(0) }).await.unwrap();
        Self {
            node,
            commit_time,
            reader,
            writer,
        }
    }

    fn set_commit_time(&self, time: Duration) {
        *self.commit_time.lock().unwrap() = time;
    }

    /// Returns how many lookups had to wait.
    async fn stalls_within(&self, period: Duration) -> u32 {
        let (end, mut stalls) = (Instant::now() + period, 0);
        while Instant::now() < end {
            let started = Instant::now();
            let value = self.reader.get_with("a", || async { Ok::<_, ()>(1) }).await.unwrap();
            assert_eq!(*value, 0, "the value was loaded again");
            stalls += u32::from(!started.elapsed().is_zero());
            sleep(50 * MILLI).await;
        }
        stalls
    }

    async fn assert_crash_costs_the_usual_lease(&self) {
        self.node.cut_off("reader");
        let limit = cache_timing::LEASE + CHECK_ALLOWANCE;
        let _guard = self.writer.write("a").timeout(limit).await.unwrap();
        let lookup = self.reader.get_with("a", || async { Ok::<_, ()>(1) });
        assert!(timeout(SECOND, lookup).await.is_err(), "stale read");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_server_stalls_hits_once_and_lengthens_the_lease_only_while_it_is_slow() {
    let server = SlowServer::start().await;
    server.set_commit_time(4 * SECOND);
    assert_eq!(server.stalls_within(300 * SECOND).await, 1);
    server.set_commit_time(Duration::ZERO);
    assert_eq!(server.stalls_within(6 * SECOND).await, 0);
    server.assert_crash_costs_the_usual_lease().await;
}

#[tokio::test(start_paused = true)]
async fn lease_that_is_replaced_on_a_fast_server_has_the_usual_length() {
    let server = SlowServer::start().await;
    server.set_commit_time(10 * SECOND);
    sleep(8 * SECOND).await;
    server.set_commit_time(Duration::ZERO);
    assert_eq!(server.stalls_within(200 * MILLI).await, 1);
    server.assert_crash_costs_the_usual_lease().await;
}

#[track_caller]
fn assert_detected(bug: Bug, expected: &str) {
    let detects = |seed| {
        catch_unwind(|| run(seed, Some(bug))).is_err_and(|panic| {
            let formatted = panic.downcast_ref::<String>().map(String::as_str);
            let message = formatted.or(panic.downcast_ref::<&str>().copied());
            message.is_some_and(|message| message.contains(expected))
        })
    };
    assert!((0..200).any(detects), "the checker missed the bug");
}

#[test]
fn detects_a_writer_that_revokes_under_a_live_volume_lease() {
    assert_detected(Bug::WriterIgnoresVolumeLease, "stale read");
}

#[test]
fn detects_a_reader_that_outlives_its_volume_lease() {
    assert_detected(Bug::ReaderIgnoresVolumeLease, "stale read");
}

#[test]
fn detects_entries_that_are_never_renewed() {
    assert_detected(Bug::EntriesAreNotRenewed, "stale read");
}

#[test]
fn detects_the_reuse_of_a_revoked_entry() {
    assert_detected(Bug::RevocationGoesUnnoticed, "stale read");
}

#[test]
fn detects_a_reader_that_cannot_be_cleared() {
    assert_detected(Bug::ReaderDoesNotHoldGeneration, "stale read");
}

#[test]
fn detects_a_writer_that_stays_in_the_queue() {
    assert_detected(Bug::WriterNeverStepsAside, "stalled a lookup");
}

#[test]
fn detects_a_writer_that_waits_for_the_long_lease() {
    assert_detected(Bug::WriterNeverRevokes, "blocked a writer");
}
