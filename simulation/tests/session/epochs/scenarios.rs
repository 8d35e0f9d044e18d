//! Fixed cases of a holder and a rival, whose server loses its data.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::poll;
use simulation::database::Keys;
use tokio::time::{Instant, sleep, timeout};

use super::Hosting;
use crate::cache::Cache;
use crate::engine::{IdlePolicy, LockTable, MIN_WINDOW, Session, SessionConfig};
use crate::error::LockError;
use crate::locks::Lock;
use crate::node::{Node, SENTINEL};
use crate::owner::Owner;
use crate::protocol::timing::GATE;
use crate::protocol::{BackendHandle, Kind};
use crate::{MILLI, SECOND, shards, transport};

const SINGLE: Kind = Kind::Semaphore { limit: 1 };

pub struct Site {
    pub node: Arc<Node>,
    pub holder: Arc<LockTable>,
    pub rival: Arc<LockTable>,
}

pub fn lock(client: &Arc<LockTable>, kind: Kind, name: &str) -> Lock {
    Lock::new(kind, [client.entry(name.to_owned())])
}

fn client(backend: BackendHandle, id: &str) -> Arc<LockTable> {
    let config = SessionConfig {
        client_id: id.to_owned(),
        namespace: None,
        lease: 30 * SECOND,
        unavailable_after: 10 * SECOND,
        min_cache_window: MIN_WINDOW,
    };
    LockTable::new(Session::start(backend, config), IdlePolicy::Release)
}

impl Site {
    fn new() -> Self {
        Self::hosted(Hosting::default(), 0)
    }

    pub fn hosted(hosting: Hosting, seed: u64) -> Self {
        fastrand::seed(seed);
        let node = Node::with_epochs(SENTINEL.capabilities(), hosting);
        let [holder, rival] = ["holder", "rival"].map(|id| client(transport::open(&node, id), id));
        Self {
            node,
            holder,
            rival,
        }
    }

    /// The rival returns at once. Completes when the holder has returned too.
    async fn restart(&self, keys: Keys, absence: Duration) {
        let of_holder = |channel: &str| absence * u32::from(channel.ends_with("holder"));
        self.node.restart(keys, |it| of_holder(&it.channel)).await;
    }

    async fn is_busy(&self, kind: Kind, name: &str) -> bool {
        lock(&self.rival, kind, name).try_lock().await.unwrap().is_none()
    }
}

#[tokio::test(start_paused = true)]
async fn holder_that_returns_within_the_gate_keeps_every_kind_of_hold() {
    for has_snapshot in [false, true] {
        let site = Site::new();
        // The snapshot has the names, but none of the holds.
        for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            assert!(!site.is_busy(Kind::Write, name).await);
        }
        sleep(SECOND).await;
        let keys = if has_snapshot {
            site.node.snapshot()
        } else {
            Keys::new()
        };
        let own = |kind, name| lock(&site.holder, kind, name);
        let owner = Owner::new();
        let mut guards = vec![
            own(Kind::Write, "a").await.unwrap(),
            own(Kind::Exclusive, "b").await.unwrap(),
            own(Kind::Fair, "c").await.unwrap(),
            own(Kind::Read, "d").await.unwrap(),
            own(SINGLE, "e").await.unwrap(),
            Lock::all([own(Kind::Exclusive, "f"), own(Kind::Exclusive, "g")]).await.unwrap(),
            owner.scope(own(Kind::Read, "h").lock()).await.unwrap(),
            owner.scope(own(Kind::Write, "h").lock()).await.unwrap(),
        ];
        guards[0].downgrade().await.unwrap();
        sleep(SECOND).await;

        let rival = async {
            sleep(50 * MILLI).await;
            for name in ["a", "b", "c", "d", "f", "g", "h"] {
                assert!(site.is_busy(Kind::Write, name).await, "{name}");
            }
            assert!(site.is_busy(SINGLE, "e").await && site.is_busy(Kind::Read, "h").await);
            assert!(!site.is_busy(Kind::Read, "a").await);
        };
        tokio::join!(biased; site.restart(keys, GATE - 100 * MILLI), rival);
        sleep(60 * SECOND).await;
        for guard in guards {
            guard.unlock().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn holder_that_misses_the_gate_is_told_of_its_loss() {
    let site = Site::new();
    let guard = lock(&site.holder, Kind::Exclusive, "a").await.unwrap();
    site.restart(Keys::new(), GATE + 100 * MILLI).await;
    timeout(100 * MILLI, guard.lost()).await.unwrap();
    assert!(!site.is_busy(Kind::Exclusive, "a").await);
}

#[tokio::test(start_paused = true)]
async fn flush_waits_for_a_distant_holder_and_no_longer() {
    let site = Site::new();
    let guard = lock(&site.holder, Kind::Exclusive, "a").await.unwrap();
    *site.node.connection("holder").round_trip.lock().unwrap() = 400 * MILLI;
    site.node.flush();
    let flushed_at = Instant::now();
    assert!(site.is_busy(Kind::Exclusive, "a").await);
    assert!(flushed_at.elapsed() < GATE / 2);
    guard.unlock().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn flushes_after_a_restart_neither_cut_the_wait_short_nor_keep_it_going() {
    for interval in [700, 1500, 3400].map(|it| it * MILLI) {
        let site = Site::new();
        let guard = lock(&site.holder, Kind::Exclusive, "a").await.unwrap();
        // The rival notices each flush when it renews this.
        let _other = lock(&site.rival, Kind::Exclusive, "b").lease(3 * SECOND).await.unwrap();
        let flushes = async {
            for _ in 0..20 {
                sleep(interval).await;
                site.node.flush();
            }
        };
        let rival = async {
            sleep(50 * MILLI).await;
            assert!(timeout(3 * GATE, site.is_busy(Kind::Exclusive, "a")).await.unwrap());
        };
        tokio::join!(biased; site.restart(Keys::new(), GATE - 100 * MILLI), flushes, rival);
        assert!(site.is_busy(Kind::Exclusive, "a").await);
        guard.unlock().await.unwrap();
    }
}

/// Its task is not polled during the recovery, so the hold is not reclaimed.
#[tokio::test(start_paused = true)]
async fn grant_from_before_a_loss_is_requested_again() {
    let site = Site::new();
    sleep(SECOND).await;
    let mut acquire = pin!(lock(&site.holder, Kind::Exclusive, "a").try_lock());
    assert!(poll!(&mut acquire).is_pending());
    sleep(20 * MILLI).await;
    assert!(site.is_busy(Kind::Exclusive, "a").await);
    site.node.flush();
    let _guard = lock(&site.rival, Kind::Exclusive, "a").await.unwrap();
    assert!(acquire.await.unwrap().is_none());
}

/// A new epoch's first reader usually raises the token, which shows that the old hold has a gap. It
/// does not if the new server's clock is behind that token, so the client has to drop the entry.
#[tokio::test(start_paused = true)]
async fn snapshot_does_not_revive_an_entry_that_a_writer_has_revoked() {
    for clock_lag in [Duration::ZERO, 60 * SECOND] {
        let site = Site::new();
        let cache = Cache::new(site.holder.clone(), "c".to_owned(), 8);
        let load = async |row: u64| Ok::<_, LockError>(row);
        assert_eq!(*cache.get("x", load(1)).await.unwrap(), 1);
        let snapshot = site.node.snapshot();
        site.node.cut_off("holder");
        lock(&site.rival, Kind::Write, "c:x").await.unwrap().unlock().await.unwrap();
        site.node.set_clock_lag(clock_lag);
        site.restart(snapshot, SECOND).await;
        sleep(GATE).await;
        assert_eq!(*cache.get("x", load(2)).await.unwrap(), 2, "{clock_lag:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn finished_slot_does_not_run_again_after_a_restart() {
    for has_snapshot in [false, true] {
        let site = Site::new();
        let runs = async |client, slot| {
            let work = async |_| Ok::<_, LockError>(());
            let job = lock(client, Kind::Exclusive, "job");
            job.call_once(UNIX_EPOCH + slot * SECOND, work).await.unwrap().is_some()
        };
        assert!(runs(&site.rival, 1).await);
        let keys = if has_snapshot {
            site.node.snapshot()
        } else {
            Keys::new()
        };
        assert!(runs(&site.holder, 2).await);
        site.restart(keys, 3 * SECOND).await;
        assert!(!runs(&site.rival, 2).await);
    }
}

/// The rival has the lock, and has yet to read the record.
#[tokio::test(start_paused = true)]
async fn holder_reads_no_record_before_its_writer_is_back() {
    let site = Site::new();
    let runs = async |client| {
        let work = async |_| Ok::<_, LockError>(());
        let job = lock(client, Kind::Exclusive, "job");
        job.call_once(UNIX_EPOCH + SECOND, work).await.unwrap().is_some()
    };
    assert!(runs(&site.holder).await);
    let under_lock = async |_| {
        let late_run = async {
            sleep(100 * MILLI).await;
            runs(&site.rival).await
        };
        let ((), has_run) = tokio::join!(biased; site.restart(Keys::new(), 3 * SECOND), late_run);
        Ok::<_, LockError>(has_run)
    };
    assert!(!lock(&site.rival, Kind::Exclusive, "job").call(under_lock).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn multi_lock_keeps_its_timeout_at_the_gate_of_any_shard() {
    for restarted in 0..2 {
        let nodes =
            [(); 2].map(|()| Node::with_epochs(SENTINEL.capabilities(), Hosting::default()));
        let handles = nodes.iter().map(|node| transport::open(node, "holder")).collect();
        let holder = client(shards::open(handles), "holder");
        let both = Lock::all(["b", "c"].map(|name| lock(&holder, Kind::Exclusive, name)));
        both.lock().await.unwrap().unlock().await.unwrap();
        nodes[restarted].restart(Keys::new(), |_| MILLI).await;
        sleep(100 * MILLI).await;
        let outcome = timeout(SECOND, both.timeout(500 * MILLI).lock()).await;
        assert!(
            matches!(outcome, Ok(Err(LockError::Unavailable(_)))),
            "{outcome:?}"
        );
    }
}
