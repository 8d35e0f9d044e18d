//! Running work under a lock that its callees can re-enter: `with` and its variants.

use std::pin::pin;
use std::time::Duration;
use std::{mem, panic};

use super::guard::Guard;
use super::held::{Held, HeldScope};
use super::lock::Lock;
use crate::engine::{CallPath, GuardPart};
use crate::error::{LockError, LossReason, WithError};

impl Lock {
    /// Acquires the lock, runs `work`, and releases it. The lock is reentrant within `work`.
    ///
    /// Code that `work` awaits re-enters the lock without a request, through `with` or any other
    /// method, on any `Lock` with the same client and name. To that code, the lock appears free:
    ///
    /// * Sibling futures, such as the branches of a `join!`, still exclude each other.
    /// * A bare [`Guard`] is not reentrant. Each further level needs `with`, or [`Guard::run`] on the
    ///   re-entered guard.
    /// * A read can be nested in a write, or in a read even while a writer waits. A write nested in
    ///   a read fails with [`LockError::Deadlock`].
    /// * Spawned tasks are not callees and wait like any other task. Semaphores are not reentrant.
    ///
    /// Futures in the scope of one [`Owner`](crate::Owner) never exclude each other, even here.
    ///
    /// # Errors
    ///
    /// Returns [`WithError::Acquire`] with any error of [`lock`](Lock::lock). If the lock is lost,
    /// `work` is cancelled and the error is [`WithError::Lost`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and then releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// use lockwright::{Lock, LockError};
    ///
    /// async fn post_entry(ledger: &Lock) -> Result<i64, LockError> {
    ///     Ok(ledger.with(|held| async move { held.token() }).await?)
    /// }
    ///
    /// let ledger = &client.lock("ledger");
    /// let close_books = ledger.with(|held| async move {
    ///     assert_eq!(post_entry(ledger).await, Ok(held.token())); // re-enters
    /// });
    /// close_books.await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "ReentrantLock")]
    pub fn with<F, Fut>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<Fut::Output, WithError<Fut::Output>>> + use<F, Fut>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future,
    {
        let acquire = self.lock();
        async move { acquire.await?.with(work).await }
    }

    /// Like [`with`](Lock::with), but waits at most `limit` for the lock. Returns `Ok(None)` on
    /// timeout, without calling `work`. A `limit` of zero makes a single attempt.
    ///
    /// # Errors
    ///
    /// As for [`with`](Lock::with).
    pub fn try_with_for<F, Fut>(
        &self,
        limit: Duration,
        work: F,
    ) -> impl Future<Output = Result<Option<Fut::Output>, WithError<Fut::Output>>> + use<F, Fut>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future,
    {
        let acquire = self.try_lock_for(limit);
        async move {
            let Some(guard) = acquire.await? else {
                return Ok(None);
            };
            guard.with(work).await.map(Some)
        }
    }
}

impl Guard {
    /// Like [`Lock::with`], for a lock that is already acquired.
    ///
    /// # Errors
    ///
    /// See [`WithError`].
    pub async fn with<F, Fut>(mut self, work: F) -> Result<Fut::Output, WithError<Fut::Output>>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future,
    {
        let scope = HeldScope::new(&self);
        let held = scope.held().clone();
        let path = self.make_reentrant();
        let output = self
            .until_lost(Some(path), pin!(async { work(held.clone()).await }))
            .await;
        drop(scope);
        self.finish(held, output).await
    }

    /// Runs blocking or CPU-bound `work` on tokio's blocking pool, and then releases the lock.
    ///
    /// While `work` runs, the client's leases are renewed even if every worker thread is blocked.
    ///
    /// Blocking work cannot be interrupted when the lock is lost, so it should check
    /// [`Held::is_held`] or use the fencing token. It can re-enter the lock through
    /// [`block_on`](crate::block_on).
    ///
    /// # Errors
    ///
    /// See [`WithError`].
    ///
    /// # Panics
    ///
    /// A panic in `work` releases the lock and resumes in the caller.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, dropping it has no effect: the lock stays held and renewed
    /// until `work` returns, and [`Held::keep_for`] still applies.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # fn rebuild_index(_token: i64) {}
    /// let guard = client.lock("index").await?;
    /// guard.with_blocking(|held| rebuild_index(held.token())).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "spawn_blocking")]
    pub async fn with_blocking<T: Send + 'static>(
        mut self,
        work: impl FnOnce(Held) -> T + Send + 'static,
    ) -> Result<T, WithError<T>> {
        let runtime = self.session().runtime.clone();
        let standby = self.session().start_standby();
        let path = self.make_reentrant();
        // The closure owns the guard, so no cancellation can release the lock early.
        let blocking = runtime.spawn_blocking(move || {
            let scope = HeldScope::new(&self);
            let held = scope.held().clone();
            let output = self.is_held().then(|| path.enter(|| work(held.clone())));
            drop((scope, path));
            drop(standby);
            tokio::spawn(self.finish(held, output))
        });
        let joined = match blocking.await {
            Ok(finishing) => finishing.await,
            Err(error) => Err(error),
        };
        joined.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(payload) => panic::resume_unwind(payload),
            Err(_) => Err(WithError::Lost {
                reason: LossReason::Closed,
                output: None,
            }),
        })
    }

    /// Returns the call path on which callees can re-enter this guard's names.
    fn make_reentrant(&mut self) -> CallPath {
        self.parts = mem::take(&mut self.parts)
            .into_iter()
            .map(|part| GuardPart::Reentrant(part.into_level()))
            .collect();
        CallPath::extended_by(&self.parts)
    }

    /// Releases or keeps the lock. `output` is `None` if a loss prevented the work from finishing.
    async fn finish<T>(self, held: Held, output: Option<T>) -> Result<T, WithError<T>> {
        let lost = |output| WithError::Lost {
            reason: held.loss_reason(),
            output,
        };
        let Some(output) = output else {
            return Err(lost(None));
        };
        let ended = match held.requested_keep() {
            // Boxed to keep each level of a recursion small.
            Some(time) => Box::pin(self.keep_for(time)).await,
            None => self.unlock().await.map_err(LockError::from),
        };
        match ended {
            Ok(()) => Ok(output),
            Err(LockError::Lost) => Err(lost(Some(output))),
            Err(error) => Err(WithError::NotKept { error, output }),
        }
    }
}
