//! Running fallible work under a lock, with the caller's own error type.

use std::time::Duration;

use super::guard::Guard;
use super::held::Held;
use super::lock::{Lock, MAX_WAIT};
use super::scoped::{Outcome, Unstarted};
use super::work::ProveFirst;
use crate::error::{LockError, WithError};
use crate::protocol::{TicketId, TicketInfo};
use crate::telemetry::SkipLog;

impl Lock {
    /// Acquires the lock, runs fallible `work`, and releases it. Use this for reads.
    ///
    /// Use [`timeout`](Lock::timeout) to limit the wait for the lock, or
    /// [`try_call`](Lock::try_call) to skip the work if the lock is held.
    ///
    /// **`work` is cancelled if the lock is lost or the caller is dropped**, as a request handler is
    /// when its client hangs up. That is unsafe for a write, even for a single transaction: the lock
    /// is released while the `COMMIT` is still on its way, and the next holder reads the old data.
    /// Writes use [`transaction`](Lock::transaction) or [`call_to_completion`](Lock::call_to_completion).
    /// A job of many writes runs in `call`, and uses one of those for each, so that it ends between two of them.
    ///
    /// # Re-entry
    ///
    /// Code that `work` awaits re-enters the lock without a request, through any method, on any
    /// `Lock` with the same client and name. To that code, the lock appears free:
    ///
    /// * Sibling futures, such as the branches of a `join!`, still exclude each other. If one is no
    ///   longer polled when its turn comes, the others pass it after 100 ms.
    /// * A bare [`Guard`] is not reentrant. Each further level needs `call`, or [`Guard::call`] on its guard.
    /// * A read can be nested in a write, or in a read even while a writer waits. A write nested in
    ///   a read fails with [`LockError::Deadlock`], unless a caller writes and no sibling reads.
    /// * A spawned task is a callee only if it is given the [`CallPath`](crate::CallPath).
    ///   Semaphores are not reentrant.
    /// * Once the lock is lost, a re-entry fails.
    ///
    /// Futures in the scope of one [`Owner`](crate::Owner) never exclude each other, even here.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, or any error of [`lock`](Lock::lock). If the lock is lost,
    /// `work` is cancelled and the error is [`LockError::Interrupted`]. That error also replaces
    /// the result of work that has finished; [`with`](Lock::with) returns both.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and then releases the lock. A `COMMIT` that was already sent can
    /// land after that, so the caches of a write lock are invalidated once more, a second later.
    /// [`Client::close`](crate::Client::close) waits for that.
    ///
    /// # Examples
    ///
    /// ```
    /// use lockwright::{Client, LockError};
    ///
    /// #[derive(Debug, thiserror::Error)]
    /// enum BankError {
    ///     #[error("no such account")]
    ///     Unknown,
    ///     #[error(transparent)]
    ///     Lock(#[from] LockError),
    /// }
    ///
    /// # async fn select_balance(_: u64) -> Option<u32> { Some(100) }
    /// async fn balance(client: &Client, id: u64) -> Result<u32, BankError> {
    ///     let work = async |_| select_balance(id).await.ok_or(BankError::Unknown);
    ///     client.lock(format!("account:{id}")).call(work).await
    /// }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = Client::connect("memory://").await?;
    /// # assert_eq!(balance(&client, 7).await?, 100);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Compiler errors
    ///
    /// * **"Type annotations needed"** (E0283, E0282): both the work and its caller use `?`, so
    ///   nothing names the error type. End the work with `anyhow::Ok(value)` or
    ///   `Ok::<_, MyError>(value)`.
    /// * **"The trait bound `…: From<LockError>` is not satisfied"** (E0277): add that conversion to
    ///   your error type, as above. `io::Error` has it. For another crate's type, such as
    ///   `sqlx::Error`, return the work's result inside `Ok::<_, LockError>(..)`. Do not do that in
    ///   [`call_once`](Lock::call_once), which would record a failed job as done.
    /// * **"Does not live long enough"** (E0597) at `call_to_completion`: its work must own its
    ///   data. Write `async move |_|`, and clone what the work needs.
    /// * **"`?` couldn't convert the error"** (E0277) after `with`: `?` converts only once, so
    ///   add `.map_err(LockError::from)`. After a cache's `get_with`, implement
    ///   `From<LoadError<E>>` for your error type.
    /// * **"Overflow evaluating the requirement"** (E0275), or **"queries overflow the depth limit"**:
    ///   about ten functions that lock are nested, or seven with two async functions between each pair.
    ///   Add `#![recursion_limit = "256"]` to the root of the crate that reports it.
    /// * **"Cannot find trait `Future`"** (E0405): the examples use edition 2024. On an earlier one,
    ///   add `use std::future::Future`.
    #[doc(alias = "try_with")]
    pub fn call<F, Fut, T, E>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + use<F, Fut, T, E>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: From<LockError>,
    {
        self.run_scoped(MAX_WAIT, work, |lock, outcome| match outcome {
            Outcome::Acquired { result, name } => flatten(result, name),
            Outcome::Busy => Err(lock.explain(lock.timed_out()).into()),
            Outcome::Failed(error) => Err(lock.explain(error).into()),
        })
    }

    /// Like [`call`](Lock::call), but does not wait: returns `Ok(None)` without running `work` if
    /// the lock is already held. A re-entry runs `work`, as it does with `call`.
    ///
    /// For a write, use [`try_lock`](Lock::try_lock) and [`Guard::call_to_completion`].
    ///
    /// This only keeps runs from overlapping. A host that comes after the release runs the job
    /// again, so use [`call_once`](Lock::call_once) for a schedule. The running job may also miss what
    /// a skipped caller has just added, so wait for the lock to drain a queue.
    ///
    /// A [`Cache`](crate::Cache) holds `<name>:<key>` for each of its values, and releases it only
    /// for a waiter. The work is skipped for such a name too, which logs a warning.
    ///
    /// # Errors
    ///
    /// As for [`call`](Lock::call), but an unresponsive backend is reported after about two seconds.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and then releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # async fn check_links() -> anyhow::Result<u32> { Ok(3) }
    /// match client.lock("check-links").try_call(|_| check_links()).await? {
    ///     Some(count) => println!("found {count} broken links"),
    ///     None => println!("another host is checking them"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "skip_if_running")]
    pub fn try_call<F, Fut, T, E>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<Option<T>, E>> + use<F, Fut, T, E>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: From<LockError>,
    {
        self.run_scoped(Duration::ZERO, work, |lock, outcome| match outcome {
            Outcome::Acquired { result, name } => flatten(result, name).map(Some),
            Outcome::Busy => {
                lock.warn_if_held_by_cache();
                Ok(None)
            }
            Outcome::Failed(error) => Err(lock.explain(error).into()),
        })
    }

    /// Looks up the holders in the background, so that a skip takes no longer.
    fn warn_if_held_by_cache(&self) {
        let is_cache = |holder: &TicketInfo| TicketId::parse(&holder.ticket).is_for_cache();
        for (entry, _) in self.members() {
            let session = &entry.table().session;
            if !entry.name.contains(':') || !session.skips.start_check(&entry.name) {
                continue;
            }
            let (backend, name) = (session.backend.clone(), entry.name.clone());
            session.tasks.spawn(async move {
                if let Ok(holders) = backend.holders(&name).await
                    && let Some(holder) = holders.first()
                    && holders.iter().all(is_cache)
                {
                    SkipLog::held_by_cache(&name, &holder.client);
                }
            });
        }
    }

    /// Adds the lock's name to an acquire's error, and the reason to the loss of an enclosing call.
    pub(crate) fn explain(&self, error: LockError) -> LockError {
        let lock = self.display_name();
        match (error, self.enclosing_loss()) {
            (LockError::Lost, Some(reason)) => LockError::Interrupted { lock, reason },
            (error, _) => error.naming(&lock),
        }
    }
}

impl Guard {
    /// Like [`Lock::call`], for a lock that is already acquired. The wait and the work are then separate
    /// futures, so a task that is told to stop can leave the queue without cancelling running work.
    ///
    /// A loss still cancels `work`. For one write, use [`Guard::call_to_completion`].
    ///
    /// # Errors
    ///
    /// Returns the error of `work`. If the lock is lost, `work` is cancelled or never starts, and the
    /// error is [`LockError::Interrupted`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and then releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # let shutdown = std::future::pending::<()>();
    /// # async fn render_report() -> anyhow::Result<()> { Ok(()) }
    /// let guard = tokio::select! {
    ///     biased;
    ///     () = shutdown => return Ok(()),
    ///     guard = client.fair_lock("reports").lock() => guard?,
    /// };
    /// guard.call(|_| render_report()).await
    /// # }
    /// ```
    pub fn call<F, Fut, T, E>(self, work: F) -> impl Future<Output = Result<T, E>>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: From<LockError>,
    {
        let proof = ProveFirst::<Fut>::default();
        let unstarted = Unstarted { work, guard: self };
        async move {
            let _proof = proof;
            let _ = &unstarted;
            let name = unstarted.guard.shared_name();
            flatten(unstarted.guard.with(unstarted.work).await, &name)
        }
    }

    pub(crate) fn shared_name(&self) -> std::sync::Arc<str> {
        match &self.multi {
            Some(_) => self.name().into(),
            None => self.entries[0].name.clone(),
        }
    }
}

pub(crate) fn flatten<T, E: From<LockError>>(
    result: Result<Result<T, E>, WithError<Result<T, E>>>,
    name: &str,
) -> Result<T, E> {
    result.map_err(|error| match error {
        WithError::Lost { reason, .. } => LockError::Interrupted {
            lock: name.to_owned(),
            reason,
        },
        error => LockError::from(error).naming(name),
    })?
}
