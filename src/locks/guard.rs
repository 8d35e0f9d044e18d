//! The guard of a held lock.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use smallvec::SmallVec;

use super::running::RunningWork;
use super::status::{self, MultiStatus, Status};
use super::validate;
use crate::engine::{
    CachedRead, Call, Claim, GuardPart, LockEntry, PollCheck, Release, Runner, Session,
};
use crate::error::{LockError, LossReason, Lost, quote};
use crate::protocol::{Feature, Request};
use crate::runtime::{Carried, join_all, with_timers};
use crate::telemetry::HoldSpan;

/// One element per name. A single name needs no allocation.
pub(crate) type PerName<T> = SmallVec<[T; 1]>;

/// A held lock. A watchdog renews its lease until the guard is released or dropped.
///
/// Dropping the guard releases the lock in the background. Before the process exits, await
/// [`unlock`](Guard::unlock) or [`Client::close`](crate::Client::close); otherwise the lock may stay
/// held until its lease expires.
///
/// A future that is dropped halfway through a write drops its guard too, and lets the next holder in
/// before that write has ended. Write within [`call_to_completion`](Guard::call_to_completion) instead.
#[must_use = "the lock is released when the guard is dropped: bind it with `let _guard = ..`"]
pub struct Guard {
    /// One per name, sorted by name. Never empty.
    pub(crate) parts: PerName<GuardPart>,
    pub(super) multi: Option<Arc<MultiStatus>>,
    /// The entry of each part. Keeps the local queues reachable by name while the lock is held.
    pub(crate) entries: PerName<Arc<LockEntry>>,
    pub(crate) span: HoldSpan,
    pub(crate) fails_fast: bool,
}

/// Watches the lock of suspended work. Work that never suspends needs none.
struct LossWatch<'a> {
    lost: BoxFuture<'a, ()>,
    poll_check: Arc<PollCheck>,
}

impl Guard {
    /// `token` is the one that all `parts` have been raised to.
    #[inline]
    pub(crate) fn new(
        parts: PerName<GuardPart>,
        entries: PerName<Arc<LockEntry>>,
        token: i64,
    ) -> Self {
        let multi = MultiStatus::new(&parts, token);
        let status = Status {
            first: parts[0].view(),
            multi: multi.as_deref(),
        };
        let span = HoldSpan::new(status.name(), || status.token());
        Self {
            parts,
            multi,
            entries,
            span,
            fails_fast: false,
        }
    }

    /// Releases the lock and waits until it is available to the next holder.
    ///
    /// If the backend is unresponsive or refuses the release, this returns after at most
    /// [`unavailable_after`](crate::Connect::unavailable_after). The client logs a warning, and
    /// retries in the background. With [`fail_fast`](crate::Lock::fail_fast), it does not wait for a
    /// server that is known to be unreachable.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Lost`] if the lock was lost before this call, and no other error. A local
    /// handoff sends no request, so a loss that only the backend knows of is reported to a later task instead.
    ///
    /// # Cancel safety
    ///
    /// The lock is released even if the future is dropped, but not while it is kept unpolled.
    pub async fn unlock(mut self) -> Result<(), LockError> {
        if self.fails_fast {
            return Ok(self.end_failing_fast().await?);
        }
        let wait = match self.end()? {
            Some(release) => release.wait(),
            None => return Ok(()),
        };
        Ok(with_timers(pin!(wait)).await?)
    }

    /// Returns what is left to wait for. The guard must then be dropped.
    pub(super) fn end(&mut self) -> Result<Option<Release>, Lost> {
        if self.parts.len() > 1 {
            return Ok(Some(Release::Parts(self.parts.drain(..).collect())));
        }
        self.parts.pop().map_or(Ok(None), GuardPart::end)
    }

    /// Returns the fencing token, an `i64` that increases with each exclusive holder of the lock.
    ///
    /// A resource that records the largest token it has seen can reject a holder whose lease has
    /// expired. **Fence before you read.** In SQL, give the row a column
    /// `token BIGINT NOT NULL DEFAULT 0`, and start each transaction by raising it:
    ///
    /// ```sql
    /// BEGIN;
    /// UPDATE seat SET token = $1 WHERE id = 42 AND token <= $1; -- roll back if no row matches
    /// SELECT guest FROM seat WHERE id = 42;
    /// UPDATE seat SET guest = $2 WHERE id = 42;
    /// COMMIT;
    /// ```
    ///
    /// The first `UPDATE` waits for an earlier holder's transaction, so the read sees its result.
    /// Checking the token only in the write is not enough: an earlier holder can commit between the
    /// read and that write.
    ///
    /// A multi-lock's token is the largest of its names. Further rules:
    ///
    /// * Tokens of different locks or backends are not comparable.
    /// * A reader's token is not below that of any earlier write, and is below that of every later
    ///   write.
    /// * Equal tokens do not order writes. The holders of a semaphore can share a token, and so can
    ///   concurrent readers, and two clients through `resume` or an `Owner`.
    /// * After the backend has lost a lock, a client that has not noticed yet can still pass the
    ///   lock between its tasks, with tokens below the new holder's.
    ///
    /// When a nested `lock_all` in this client re-enters the lock, this token rises to match it, so
    /// read the token for each write, or use [`token_of`](Self::token_of) throughout.
    pub fn token(&self) -> i64 {
        self.status().token()
    }

    /// Returns the fencing token of one name, or `None` if the guard does not hold that name.
    ///
    /// It never changes, and every re-entry in this client reports the same one. Do not mix it
    /// with a multi-lock's [`token`](Self::token) on one resource.
    ///
    /// In the Redisson format, an owner that re-enters one name of a multi-lock from another client gets that
    /// name's own token, so fence such a name with this method.
    pub fn token_of(&self, name: &str) -> Option<i64> {
        self.status().token_of(name)
    }

    /// Returns a SQL statement that ties a PostgreSQL transaction to this lock.
    ///
    /// Execute it with any driver, in the database that stores the locks. If the lock was lost, it
    /// aborts the transaction with SQLSTATE `LW001`. Otherwise the lock is not granted again until
    /// the transaction ends, even if the lease expires.
    ///
    /// It is safe anywhere before the commit. Run it first, so that a stale holder fails before it
    /// does any work.
    ///
    /// With tokio-postgres, call `transaction.batch_execute(&held.fence()?)`. With sqlx, call
    /// `raw_sql(AssertSqlSafe(held.fence()?)).execute(&mut *transaction)`. `AssertSqlSafe` is correct here,
    /// because the statement contains only generated IDs.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`] on other backends.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use anyhow::Result;
    /// # struct Transaction;
    /// # impl Transaction {
    /// #     async fn execute(&self, _: &str) -> Result<()> { Ok(()) }
    /// #     async fn commit(self) -> Result<()> { Ok(()) }
    /// # }
    /// # async fn begin() -> Result<Transaction> { Ok(Transaction) }
    /// # async fn pay(client: lockwright::Client) -> Result<()> {
    /// // A write runs in `call_to_completion`, whose `Held` has the same method.
    /// let debit = async |held: lockwright::Held| {
    ///     let transaction = begin().await?;
    ///     transaction.execute(&held.fence()?).await?;
    ///     transaction.execute("UPDATE account SET balance = balance - 80 WHERE id = 7").await?;
    ///     transaction.commit().await
    /// };
    /// client.lock("account:7").call_to_completion(debit).await
    /// # }
    /// ```
    pub fn fence(&self) -> Result<String, LockError> {
        self.status().fence(self.session())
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
        let views = self.status().views().to_vec();
        async move { status::lost(&views).await }
    }

    /// Returns whether the lease is still valid. Sends no request.
    pub fn is_held(&self) -> bool {
        self.status().is_held()
    }

    /// Returns why the lock was lost, or `None` while it is held.
    pub fn loss_reason(&self) -> Option<LossReason> {
        (!self.is_held()).then(|| self.status().loss_reason())
    }

    /// Returns how long the lock stays held without another renewal.
    pub fn remaining(&self) -> Duration {
        self.status().remaining()
    }

    /// Returns the lock's name: for `lock_any` the one that was acquired, and for `lock_all` a
    /// comma-separated list for display.
    pub fn name(&self) -> &str {
        self.status().name()
    }

    /// Leaves the lock held for `time`, even if this process exits.
    ///
    /// The limit is 24 hours. Within the work of a call, use [`Held::keep_for`](crate::Held::keep_for).
    ///
    /// If the holder has several guards, the lock is kept in this guard's mode. The other guards stay valid,
    /// and can still be re-entered. In the Redisson format, if several of them call this, a request that timed
    /// out can arrive late and restore its shorter duration.
    ///
    /// A kept lock has no holder to reclaim it, so it ends if the backend loses its data.
    ///
    /// On Redlock, the lock is freed early if a majority of the servers restarts meanwhile, even one at a time,
    /// because a kept lock is not renewed. A server that missed the request counts as restarted.
    ///
    /// # Errors
    ///
    /// * [`LockError::Lost`] if the lock was already lost, or the reply takes longer than `time`. Also
    ///   if another guard shares the hold, and the backend refuses a second one to keep. That can happen
    ///   on Redlock while a server is away, and on Redis while a snapshot has brought back an ended write.
    /// * [`LockError::Unavailable`] if the backend could not be reached for that second hold. This guard
    ///   is released.
    /// * [`LockError::Refused`] if `time` is above 24 hours. The lock is kept for 24 hours.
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
    /// if let Some(guard) = client.lock("disk-warning").try_lock().await? {
    ///     // No other host repeats the warning for six hours.
    ///     guard.keep_for(Duration::from_secs(6 * 3600)).await?;
    ///     println!("the shared disk is nearly full");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn keep_for(mut self, time: Duration) -> Result<(), LockError> {
        self.keep(time).await?;
        validate::kept_time(time)
    }

    /// The guard must then be dropped.
    pub(super) fn keep(&mut self, time: Duration) -> BoxFuture<'_, Result<(), LockError>> {
        Box::pin(async move {
            self.ensure_can_keep()?;
            let keep = join_all(self.parts.drain(..).map(|part| part.keep(time)));
            let kept = with_timers(pin!(keep)).await;
            commit_kept(kept.into_iter().filter_map(Result::transpose)).map(drop)
        })
    }

    pub(super) fn ensure_can_keep(&self) -> Result<(), LockError> {
        if !self.is_held() {
            return Err(LockError::Lost);
        }
        Ok(self.session().capabilities().require(Feature::KeptHolds)?)
    }

    /// Atomically turns a write lock into a read lock: no writer can acquire it in between.
    ///
    /// The guard keeps its token and any `max_hold` deadline. Call [`lost`](Self::lost) again
    /// afterwards. On a read lock this has no effect. Other clients can read once no guard of this
    /// holder writes, so an enclosing call keeps its write lock.
    ///
    /// # Errors
    ///
    /// * [`LockError::Refused`] if the guard is not from an [`RwLock`](crate::RwLock), and on etcd
    ///   and ZooKeeper. The guard is unchanged.
    /// * [`LockError::Lost`] if the write lock was lost.
    /// * [`LockError::Unavailable`] if the backend could not be reached, or refused the read lock as a
    ///   [second hold](Guard::keep_for). The guard is a read guard from then on, but other clients may be
    ///   unable to read until a further call succeeds.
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
        if self.parts.len() > 1 || !self.parts[0].view().kind.is_read_write() {
            return Err(LockError::Refused(format!(
                "cannot downgrade {}: expected a guard from RwLock::write",
                quote(self.name())
            )));
        }
        self.session().capabilities().require(Feature::RemoteReentry)?;
        if !self.is_held() {
            return Err(LockError::Lost);
        }
        self.make_reentrant();
        self.parts[0].downgrade().await
    }

    /// Polls `work` within `call` for as long as the lock is held.
    pub(super) fn until_lost<F: Future>(
        &self,
        call: &Call,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        let (mut watch, mut running) = (None, RunningWork::new(self));
        poll_fn(move |cx| {
            if !self.is_held() {
                return Poll::Ready(None);
            }
            let _entered = self.span.enter();
            match call.enter(|| work.as_mut().poll(cx)) {
                Poll::Ready(output) => {
                    running.finish();
                    Poll::Ready(Some(output))
                }
                Poll::Pending => self.poll_lost(&mut watch, cx).map(|()| None),
            }
        })
    }

    #[inline]
    fn poll_lost<'a>(&'a self, watch: &mut Option<LossWatch<'a>>, cx: &mut Context) -> Poll<()> {
        let watch = watch.get_or_insert_with(|| self.watch_for_loss());
        watch.poll_check.on_poll(cx.waker());
        watch.lost.as_mut().poll(cx)
    }

    /// Not inlined, because the unboxed future would enlarge each level of a recursion.
    #[inline(never)]
    fn watch_for_loss(&self) -> LossWatch<'_> {
        let poll_check = PollCheck::new();
        for part in &self.parts {
            part.set_runner(Runner::Future(Arc::downgrade(&poll_check)));
        }
        LossWatch {
            lost: Box::pin(status::lost(self.status().views())),
            poll_check,
        }
    }

    /// Moves every name into a holder, which callees can re-enter.
    pub(crate) fn make_reentrant(&mut self) {
        if self.parts.iter().all(|it| it.view().holder().is_some()) {
            return;
        }
        let token = self.token();
        for (part, entry) in self.parts.iter_mut().zip(&self.entries) {
            entry.make_reentrant(part, token);
        }
        self.multi = MultiStatus::new(&self.parts, token);
    }

    /// Transfers a dedicated read lock to a cache, or releases it if a writer is already waiting.
    pub(crate) fn into_cached_read(mut self) -> Option<CachedRead> {
        match self.parts[0].take_claim()? {
            Claim::Dedicated(hold) => CachedRead::new(*hold),
            Claim::Turn(_) | Claim::Permit(_) => None,
        }
    }

    pub(crate) fn status(&self) -> Status<'_> {
        Status {
            first: self.parts[0].view(),
            multi: self.multi.as_deref(),
        }
    }

    /// Returns the caller's task-local values that the client carries into its tasks.
    pub(crate) fn carried(&self) -> Carried {
        self.entries[0].table().carried()
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        self.entries[0].session()
    }
}

/// Commits kept holds, and returns the requests that identify them. If any name has failed,
/// dropping the others releases them.
pub(super) fn commit_kept(
    kept: impl Iterator<Item = Result<Claim, LockError>>,
) -> Result<Vec<Request>, LockError> {
    let kept: Vec<_> = kept.collect::<Result<_, _>>()?;
    let mut outcome = Ok(kept.iter().map(|claim| claim.ticket().request.clone()).collect());
    for claim in &kept {
        if !claim.hold().disown() {
            outcome = Err(LockError::Lost);
        }
    }
    outcome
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
