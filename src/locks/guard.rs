//! The guard of a held lock.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use smallvec::{SmallVec, smallvec};

use super::status;
use crate::engine::{CachedRead, CallPath, GuardPart, Hold, HoldView, LockEntry, Session};
use crate::error::{LockError, LossReason, Lost};
use crate::protocol::{Feature, Kind, MAX_LEASE, Request};
use crate::runtime::with_timers;
use crate::telemetry::{self, HoldSpan};

/// One element per name. A single name needs no allocation.
pub(crate) type PerName<T> = SmallVec<[T; 1]>;

/// A held lock. A watchdog renews its lease until the guard is released or dropped.
///
/// Dropping the guard releases the lock in the background. Before the process exits, await
/// [`unlock`](Guard::unlock) or [`Client::close`](crate::Client::close); otherwise the lock may stay
/// held until its lease expires.
#[must_use = "the lock is released when the guard is dropped: bind it with `let _guard = ..`"]
pub struct Guard {
    /// One per name. Never empty.
    pub(super) parts: PerName<GuardPart>,
    /// The display name of a multi-lock.
    pub(super) joined_names: Option<String>,
    /// Keeps the local queues reachable by name while the lock is held.
    entries: PerName<Arc<LockEntry>>,
    _span: HoldSpan,
}

impl Guard {
    pub(super) fn new(parts: PerName<GuardPart>, entries: PerName<Arc<LockEntry>>) -> Self {
        let views = || parts.iter().map(GuardPart::view);
        let joined_names =
            (parts.len() > 1).then(|| views().map(HoldView::name).collect::<Vec<_>>().join(", "));
        let name = joined_names.as_deref().unwrap_or(parts[0].view().name());
        let span = HoldSpan::new(name, status::token(views()));
        Self {
            parts,
            joined_names,
            entries,
            _span: span,
        }
    }

    /// Runs `work` and then releases the lock. If the lock is lost first, `work` is cancelled.
    ///
    /// `work` can re-enter the lock only if this guard is itself a re-entry. [`with`](Self::with)
    /// always allows it.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the work was cancelled, or may have overlapped with another holder.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # async fn save(_token: i64) {}
    /// let guard = client.lock("order:42").await?;
    /// let token = guard.token();
    /// guard.run(save(token)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run<F: IntoFuture>(self, work: F) -> Result<F::Output, Lost> {
        let nested = || self.parts.iter().filter(|part| part.is_nested());
        let path = nested().next().map(|_| CallPath::extended_by(nested()));
        let output = self
            .until_lost(path, pin!(work.into_future()))
            .await
            .ok_or(Lost)?;
        self.unlock().await.map(|()| output)
    }

    /// Polls `work` on `path` for as long as the lock is held.
    pub(super) async fn until_lost<F: Future>(
        &self,
        path: Option<CallPath>,
        mut work: Pin<&mut F>,
    ) -> Option<F::Output> {
        // Created on demand: work that never suspends needs no timer.
        let mut lost = None;
        poll_fn(|cx| {
            if !self.is_held() {
                return Poll::Ready(None);
            }
            let progress = match &path {
                Some(path) => path.enter(|| work.as_mut().poll(cx)),
                None => work.as_mut().poll(cx),
            };
            match progress {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending => lost
                    .get_or_insert_with(|| Box::pin(self.lost()))
                    .as_mut()
                    .poll(cx)
                    .map(|()| None),
            }
        })
        .await
    }

    /// Releases the lock and waits until it is available to the next holder.
    ///
    /// If the backend is unresponsive or refuses the release, this returns after at most
    /// [`unavailable_after`](crate::Connect::unavailable_after). The client logs a warning, and
    /// retries in the background.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`] if the lock was lost before this call. A local handoff sends no request, so
    /// a loss that only the backend knows of is reported to a later task instead.
    ///
    /// # Cancel safety
    ///
    /// The lock is released even if the future is dropped, but not while it is kept unpolled.
    pub async fn unlock(self) -> Result<(), Lost> {
        release(self.parts).await
    }

    /// Atomically turns a write lock into a read lock: no writer can acquire it in between.
    ///
    /// The guard keeps its token and any `max_hold` deadline. Call [`lost`](Self::lost) again
    /// afterwards. On a read lock this has no effect, and an enclosing `with` keeps its write lock.
    ///
    /// # Errors
    ///
    /// * [`LockError::Lost`] if the write lock was already lost.
    /// * [`LockError::Refused`] if the guard is not from an [`RwLock`](crate::RwLock), and on etcd
    ///   and ZooKeeper. The guard is unchanged.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the guard holds either the write lock or the read lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// let prices = client.rw_lock("prices");
    /// let mut guard = prices.write().await?;
    /// guard.downgrade().await?;
    /// assert!(prices.read().try_lock().await?.is_some());
    /// assert!(prices.write().try_lock().await?.is_none());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn downgrade(&mut self) -> Result<(), LockError> {
        let part = &self.parts[0];
        if self.parts.len() > 1 || !part.kind().is_read_write() {
            return Err(LockError::Refused(format!(
                "cannot downgrade {:?}: expected a guard from RwLock::write",
                self.name()
            )));
        }
        self.session()
            .capabilities()
            .require(Feature::RemoteReentry)?;
        if !self.is_held() {
            return Err(LockError::Lost);
        }
        if part.kind() == Kind::Read {
            return Ok(());
        }
        if part.is_nested() {
            self.parts[0].downgrade_nested();
            return Ok(());
        }
        let read = with_timers(pin!(part.add_read())).await?;
        let write = std::mem::replace(&mut self.parts, smallvec![read]);
        // The two holds are known to have overlapped, so losing the write lock now is harmless.
        let _ = release(write).await;
        Ok(())
    }

    /// Leaves the lock held for `time`, even if this process exits.
    ///
    /// A `time` above 24 hours is clamped to that, with a warning in the log.
    ///
    /// # Errors
    ///
    /// * [`LockError::Lost`] if the lock was already lost.
    /// * [`LockError::Refused`] on ZooKeeper, where no lock outlives its session, and on etcd for
    ///   a shared read lock while a writer is waiting. The lock is released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # async fn send_report() {}
    /// if let Some(guard) = client.lock("nightly-report").try_lock().await? {
    ///     send_report().await;
    ///     // A host whose cron job starts late must not send it again.
    ///     guard.keep_for(Duration::from_secs(6 * 3600)).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn keep_for(self, time: Duration) -> Result<(), LockError> {
        self.keep(time).await.map(drop)
    }

    /// Turns every name into a kept hold, and returns the requests that identify them.
    pub(super) async fn keep(self, time: Duration) -> Result<Vec<Request>, LockError> {
        if !self.is_held() {
            return Err(LockError::Lost);
        }
        self.session().capabilities().require(Feature::KeptHolds)?;
        if time > MAX_LEASE {
            telemetry::keep_for_clamped(self.name(), time);
        }
        let keep = join_all(self.parts.into_iter().map(|part| part.keep(time)));
        // If any name fails, dropping the others releases them.
        let kept: Vec<_> = with_timers(pin!(keep))
            .await
            .into_iter()
            .filter_map(Result::transpose)
            .collect::<Result<_, _>>()?;
        let mut outcome = Ok(kept
            .iter()
            .map(|claim| claim.ticket().request.clone())
            .collect());
        for claim in &kept {
            if !claim.hold().disown() {
                outcome = Err(LockError::Lost);
            }
        }
        outcome
    }

    /// Completes when the lock is lost. An expiring lease is reported before the backend can grant
    /// the lock to another holder.
    ///
    /// The future does not borrow the guard, and is meaningless once the lock has been released.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # async fn work() {}
    /// let guard = client.lock("order:42").await?;
    /// tokio::select! {
    ///     () = guard.lost() => println!("lost the lock"),
    ///     () = work() => println!("done"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let views: Vec<_> = self.views().cloned().collect();
        async move { status::lost(&views).await }
    }

    /// Returns why the lock was lost, or `None` while it is held.
    pub fn loss_reason(&self) -> Option<LossReason> {
        (!self.is_held()).then(|| {
            self.views()
                .find_map(HoldView::loss_reason)
                .unwrap_or(LossReason::Closed)
        })
    }

    /// Returns whether the lease is still valid. Sends no request.
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns how long the lock stays held without another renewal.
    pub fn remaining(&self) -> Duration {
        status::remaining(self.views())
    }

    /// Returns the fencing token, which increases with each exclusive holder of the lock.
    ///
    /// A resource that records the largest token it has seen can reject writes from a holder whose
    /// lease has expired:
    ///
    /// ```sql
    /// ALTER TABLE document ADD token BIGINT NOT NULL DEFAULT 0;
    /// UPDATE document SET body = $1, token = $2 WHERE id = 42 AND token <= $2;
    /// ```
    ///
    /// A multi-lock's token is the largest of its names. Concurrent readers and semaphore holders
    /// may share a token.
    ///
    /// When a nested `lock_all` in this client re-enters the lock, this token rises to match it, so
    /// read the token for each write, or use [`token_of`](Self::token_of) throughout.
    pub fn token(&self) -> i64 {
        status::token(self.views())
    }

    /// Returns the fencing token of one name, or `None` if the guard does not hold that name.
    ///
    /// It never changes, and every re-entry in this client reports the same one. Do not mix it
    /// with a multi-lock's [`token`](Self::token) on one resource.
    pub fn token_of(&self, name: &str) -> Option<i64> {
        status::token_of(self.views(), name)
    }

    /// Returns a SQL statement that ties a PostgreSQL transaction to this lock.
    ///
    /// Execute it anywhere in the transaction, with any driver, in the database that stores the
    /// locks. If the lock was lost, it aborts the transaction with SQLSTATE `LW001`. Otherwise the
    /// lock is not granted again until the transaction ends, even if the lease expires.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`] on other backends.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # struct Transaction;
    /// # impl Transaction { async fn execute(&self, _: &str) {} async fn commit(self) {} }
    /// # async fn pay(guard: lockwright::Guard, transaction: Transaction) -> Result<(), Box<dyn std::error::Error>> {
    /// transaction.execute("UPDATE account SET balance = balance - 80 WHERE id = 7").await;
    /// transaction.execute(&guard.fence()?).await;
    /// transaction.commit().await;
    /// guard.unlock().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn fence(&self) -> Result<String, LockError> {
        status::fence(self.views(), self.session())
    }

    /// Returns the lock's name: for `lock_any` the one that was acquired, and for `lock_all` a
    /// comma-separated list for display.
    pub fn name(&self) -> &str {
        self.joined_names
            .as_deref()
            .unwrap_or(self.parts[0].view().name())
    }

    /// Transfers a dedicated read lock to a cache, or releases it if a writer is already waiting.
    pub(super) fn into_cached_read(mut self) -> Option<CachedRead> {
        CachedRead::new(self.session().clone(), self.parts.pop()?)
    }

    pub(crate) fn views(&self) -> impl Iterator<Item = &HoldView> {
        self.parts.iter().map(GuardPart::view)
    }

    pub(super) fn session(&self) -> &Arc<Session> {
        self.entries[0].session()
    }
}

/// Hands each part off locally or releases it, and waits for the releases.
async fn release(mut parts: PerName<GuardPart>) -> Result<(), Lost> {
    // Both waits are boxed to keep the future of a local handoff small.
    if parts.len() > 1 {
        return Box::pin(release_several(parts)).await;
    }
    let mut release = match parts.remove(0).hand_off()? {
        Some(hold) => Box::pin(hold.release()),
        None => return Ok(()),
    };
    with_timers(release.as_mut()).await
}

async fn release_several(parts: PerName<GuardPart>) -> Result<(), Lost> {
    let mut outcome = Ok(());
    let mut to_release = Vec::new();
    for part in parts {
        match part.hand_off() {
            Ok(hold) => to_release.extend(hold),
            Err(lost) => outcome = Err(lost),
        }
    }
    with_timers(pin!(join_all(to_release.into_iter().map(Hold::release))))
        .await
        .into_iter()
        .fold(outcome, Result::and)
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Guard")
            .field("name", &self.name())
            .field("token", &self.token())
            .field("remaining", &self.remaining())
            .finish()
    }
}
