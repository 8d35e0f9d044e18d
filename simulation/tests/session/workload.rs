//! A task that uses every kind of lock, and every way to acquire and release one, at random.

use std::iter::repeat;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::{Instant, sleep, timeout};

use crate::cache::Cached;
use crate::checker::{Checker, Share};
use crate::engine::LockTable;
use crate::error::LockError;
use crate::locks::{Guard, Lock};
use crate::owner::Owner;
use crate::protocol::{ALL_PERMITS, Feature, Kind};
use crate::{MILLI, SECOND, one_in, pick, up_to};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Clones share the client and its cached values.
#[derive(Clone)]
pub struct Worker {
    client: Arc<LockTable>,
    caches: [Cached<u64>; NAMES.len()],
    checker: Arc<Mutex<Checker>>,
}

struct Attempt {
    lock: Lock,
    kind: Kind,
    names: &'static [&'static str],
    /// Of the first name, like `kind`. The others are exclusive.
    share: Share,
    owner: Option<Owner>,
}

impl Attempt {
    fn shares(&self) -> impl Iterator<Item = (&'static str, Share)> {
        let exclusive = Share {
            permits: ALL_PERMITS,
            limit: ALL_PERMITS,
        };
        self.names
            .iter()
            .copied()
            .zip([self.share].into_iter().chain(repeat(exclusive)))
    }

    /// Returns `None` if the lock was busy, the backend was unavailable or the future was cancelled.
    async fn acquire(&self) -> Option<Guard> {
        let acquire = async {
            match fastrand::u8(..4) {
                0 => self.lock.try_lock().await,
                1 => self.lock.try_lock_for(up_to(2 * SECOND)).await,
                _ => self.lock.lock().await.map(Some),
            }
        };
        let cancel_after = if one_in(4) {
            up_to(SECOND)
        } else {
            900 * SECOND
        };
        let result = match &self.owner {
            Some(owner) => timeout(cancel_after, owner.scope(acquire)).await,
            None => timeout(cancel_after, acquire).await,
        };
        match result.ok()? {
            Ok(guard) => guard,
            Err(LockError::Unavailable(_)) => None,
            Err(LockError::Refused(message)) if message.contains("has been resized") => None,
            Err(error) => panic!("{error}"),
        }
    }
}

impl Worker {
    pub fn new(client: Arc<LockTable>, checker: Arc<Mutex<Checker>>) -> Self {
        let caches = NAMES.map(|name| Cached::new(client.entry(name.to_owned())));
        Self {
            client,
            caches,
            checker,
        }
    }

    pub async fn run(self) {
        for _ in 0..fastrand::usize(1..=8) {
            let index = fastrand::usize(..NAMES.len());
            if one_in(4) {
                self.read_cached(index).await;
                continue;
            }
            let mut attempt = self.random_attempt(index);
            if let Some(guard) = attempt.acquire().await {
                let mut guard = self.critical_section(&attempt, guard).await;
                if attempt.kind == Kind::Write && downgrade(&mut guard).await {
                    attempt.share.permits = 1;
                    guard = self.continue_section(&attempt, guard).await;
                }
                let Some(guard) = self.maybe_transfer(&mut attempt, guard).await else {
                    continue;
                };
                self.release(&attempt, guard).await;
            }
            sleep(up_to(pick(&[0, 10, 500]) * MILLI)).await;
        }
    }

    fn random_attempt(&self, index: usize) -> Attempt {
        let names = if one_in(8) {
            &NAMES[index..]
        } else {
            &NAMES[index..=index]
        };
        let mut kinds = vec![Kind::Exclusive];
        if names.len() == 1 || fastrand::bool() {
            kinds.extend([Kind::Exclusive, Kind::Fair, Kind::Read, Kind::Write]);
            if self.client.session.capabilities().supports(Feature::CountingSemaphores) {
                kinds.push(Kind::Semaphore { limit: 3 });
            }
        }
        let kind = pick(&kinds);
        let weight = match kind {
            Kind::Semaphore { limit } => fastrand::u32(1..=limit),
            _ => 1,
        };
        let lock_on = |kind, names: &[&str]| {
            let entries = names.iter().map(|&name| self.client.entry(name.to_owned()));
            Lock::new(kind, entries.collect::<Vec<_>>())
        };
        let mut lock = match kind {
            Kind::Exclusive => lock_on(kind, names),
            _ => Lock::all([
                lock_on(Kind::Exclusive, &names[1..]),
                lock_on(kind, &names[..1]).weight(weight),
            ]),
        };
        if one_in(4) {
            lock = lock.fair().label(pick(&["", "a job"]));
        }
        if self.client.session.capabilities().supports(Feature::PerLockLeases) && one_in(8) {
            lock = lock.lease(pick(&[2, 10]) * SECOND);
        }
        if one_in(8) {
            lock = lock.max_hold(up_to(3 * SECOND));
        }
        Attempt {
            lock,
            kind,
            names,
            share: Share {
                permits: kind.permits(weight),
                limit: kind.limit(),
            },
            owner: one_in(4).then(Owner::new),
        }
    }

    async fn critical_section(&self, attempt: &Attempt, guard: Guard) -> Guard {
        let guard = Arc::new(guard);
        for (name, share) in attempt.shares() {
            self.checker().begin_section(name, share, &guard);
        }
        let duration = up_to(pick(&[1, 20, 400, 8000]) * MILLI);
        if let Some(owner) = &attempt.owner
            && fastrand::bool()
        {
            // Re-entry may fail, for example if the outer hold is lost, but must not disturb it.
            drop(timeout(duration, owner.scope(attempt.lock.try_lock_for(duration))).await);
        }
        sleep(duration).await;
        for (name, share) in attempt.shares() {
            self.checker().end_section(name, share, &guard);
        }
        Arc::into_inner(guard).expect("the checker has dropped its references")
    }

    async fn continue_section(&self, attempt: &Attempt, guard: Guard) -> Guard {
        let guard = Arc::new(guard);
        for (name, share) in attempt.shares() {
            self.checker().continue_section(name, share, &guard);
        }
        sleep(up_to(400 * MILLI)).await;
        for (name, share) in attempt.shares() {
            self.checker().end_section(name, share, &guard);
        }
        Arc::into_inner(guard).expect("the checker has dropped its references")
    }

    /// Releases a permit, resizes the semaphore, or detaches and resumes the lock.
    async fn maybe_transfer(&self, attempt: &mut Attempt, mut guard: Guard) -> Option<Guard> {
        if !self.client.session.capabilities().supports(Feature::Transfer) || !one_in(3) {
            return Some(guard);
        }
        if guard.permits() > 1 {
            guard.release_permits(1).await.ok()?;
            attempt.share.permits -= 1;
        } else if attempt.kind.is_semaphore() {
            // Never above the declared size, which the checker enforces.
            if one_in(3) {
                let _ = attempt.lock.resize(0).await;
                sleep(up_to(3 * SECOND)).await;
            }
            while let Err(LockError::Unavailable(_)) = attempt.lock.resize(pick(&[2, 3])).await {}
        } else {
            let handle = guard.detach(up_to(3 * SECOND)).await.ok()?;
            let (first, second) =
                tokio::join!(handle.resume(&self.client), handle.resume(&self.client));
            assert!(first.is_err() || second.is_err(), "a handle resumed twice");
            guard = first.or(second).ok()?;
        }
        Some(self.continue_section(attempt, guard).await)
    }

    async fn release(&self, attempt: &Attempt, guard: Guard) {
        match fastrand::u8(..8) {
            0 => drop(guard),
            1 => {
                let duration = up_to(3 * SECOND);
                let until = Instant::now() + duration;
                let losses = self.checker().data_losses();
                if guard.keep_for(duration).await.is_ok() && self.checker().data_losses() == losses
                {
                    for (name, share) in attempt.shares() {
                        self.checker().record_kept_hold(name, share, until);
                    }
                }
            }
            _ => {
                let was_held = guard.is_held();
                let result = guard.unlock().await;
                assert!(
                    was_held || result.is_err(),
                    "unlocking a lost guard succeeded"
                );
            }
        }
    }

    /// Asserts that a cached read reflects every write that completed before it began.
    async fn read_cached(&self, index: usize) {
        let version = || self.checker().completed_writes(NAMES[index]);
        let load = async {
            let value = version();
            sleep(up_to(20 * MILLI)).await;
            Ok::<_, LockError>(value)
        };
        let expected = version();
        match self.caches[index].get(load).await {
            Ok(value) => assert!(
                *value >= expected,
                "stale cached value: {value} < {expected}"
            ),
            Err(LockError::Unavailable(_) | LockError::Lost) => {}
            Err(error) => panic!("{error}"),
        }
    }

    fn checker(&self) -> MutexGuard<'_, Checker> {
        self.checker.lock().unwrap()
    }
}

/// Returns whether the guard is a reader afterwards, as it also is if the backend was unavailable.
async fn downgrade(guard: &mut Guard) -> bool {
    match guard.downgrade().await {
        Ok(()) | Err(LockError::Unavailable(_)) => true,
        Err(LockError::Refused(_)) => false,
        Err(error) => {
            assert!(
                !guard.is_held(),
                "a downgrade reports {error:?} for a lock that is held"
            );
            false
        }
    }
}
