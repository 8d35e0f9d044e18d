//! Running synchronous work under a lock.

use std::panic;

use super::call::flatten;
use super::guard::Guard;
use super::held::Held;
use super::lock::Lock;
use super::scoped::Scope;
use crate::engine::CallStack;
use crate::error::{LockError, LossReason, WithError};
use crate::runtime::block_on;

impl Lock {
    /// Like [`call`](Lock::call), for synchronous code. `work` runs on the calling thread, so it
    /// can borrow, and re-enters the lock through this method or [`block_on`]. It is never cancelled,
    /// so this also suits writes.
    ///
    /// Blocking work cannot be interrupted when the lock is lost, so it should check
    /// [`Held::is_held`] or use the fencing token.
    ///
    /// # Work stealing
    ///
    /// Everything that runs on this thread during `work` counts as a callee. A thread of a
    /// work-stealing pool, such as rayon's, runs unrelated jobs while it waits for a parallel step,
    /// and **those jobs re-enter the lock**. Run such a step in the
    /// [`sync_scope`](crate::CallPath::sync_scope) of [`CallPath::empty`](crate::CallPath::empty).
    /// A stolen job then waits for the lock, which its own thread holds, so give the lock a
    /// [`timeout`](Lock::timeout). It is better still to take locks only outside the pool.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, or any error of [`lock`](Lock::lock). If the lock was lost,
    /// [`LockError::Interrupted`] replaces the result, even of work that has finished.
    ///
    /// # Panics
    ///
    /// Panics if called from an async context. Use [`Guard::with_blocking`] there.
    ///
    /// # Examples
    ///
    /// ```
    /// use lockwright::{Client, Lock, LockError, block_on};
    ///
    /// fn sum(ledger: &Lock, entries: &[u32]) -> Result<u32, LockError> {
    ///     ledger.blocking_call(|_| match entries {
    ///         [] => Ok(0),
    ///         [first, rest @ ..] => Ok(first + sum(ledger, rest)?),
    ///     })
    /// }
    ///
    /// let client = block_on(Client::connect("memory://"))?;
    /// assert_eq!(sum(&client.lock("ledger"), &[1, 2, 3])?, 6);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "blocking_with", alias = "blocking_lock")]
    pub fn blocking_call<T, E>(&self, work: impl FnOnce(Held) -> Result<T, E>) -> Result<T, E>
    where
        E: From<LockError>,
    {
        let guard = block_on(self.lock()).map_err(|error| self.explain(error))?;
        let (name, session) = (guard.shared_name(), guard.session());
        let _standby = session.standby.start(session);
        let finish = Scope::new(guard, CallStack::current()).run_blocking(work);
        flatten(block_on(finish), &name)
    }
}

impl Guard {
    /// Runs blocking or CPU-bound `work` on tokio's blocking pool, and then releases the lock.
    /// Use this in async code, and [`Lock::blocking_call`] in synchronous code.
    ///
    /// While `work` runs, the client's leases are renewed even if every worker thread is blocked. On its
    /// own thread, `work` has only the [carried](crate::Connect::carry) task-local values.
    ///
    /// Blocking work cannot be interrupted when the lock is lost, so it should check
    /// [`Held::is_held`] or use the fencing token. It can re-enter the lock through
    /// [`block_on`].
    ///
    /// # Work stealing
    ///
    /// Everything that runs on the thread of `work` counts as a callee. If that thread takes jobs
    /// from a work-stealing pool, as it does in a rayon pool built with `use_current_thread`,
    /// **unrelated jobs re-enter the lock**. See
    /// [`Lock::blocking_call`](crate::Lock::blocking_call) for the remedy.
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
    /// until `work` returns, and [`Held::keep_for`] still applies. So do the locks of the enclosing
    /// calls, which `work` may rely on. Each still ends at its `max_hold`.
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
        self,
        work: impl FnOnce(Held) -> T + Send + 'static,
    ) -> Result<T, WithError<T>> {
        let runtime = self.session().tasks.runtime().clone();
        let standby = self.session().standby.start(self.session());
        // The closure owns the guards, so no cancellation can release a lock early.
        let (callers, carried) = (CallStack::current().pin(), self.carried());
        let scope = Scope::new(self, callers.stack());
        let blocking = runtime.spawn_blocking(move || {
            let finish = carried.sync_scope(|| scope.run_blocking(work));
            drop((callers, standby));
            tokio::spawn(finish)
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
}
