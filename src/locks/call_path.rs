//! Passing the call path to another task or thread, and leaving it.

use std::fmt;

use futures_util::future::Either;

use crate::engine::CallStack;
use crate::owner::Owner;

/// The enclosing calls, of [`call`](crate::Lock::call) and its variants, and the current
/// [`Owner`], for a spawned task or thread to continue.
///
/// The task re-enters those locks like a sibling future, for as long as their calls last. Afterwards
/// it acquires them like any other task. A call path keeps no lock held.
///
/// A recursion that would overflow its stack can continue every hundredth level in such a task,
/// with `tokio::spawn(CallPath::current().scope(work))`. The task starts on an empty stack, but has
/// none of its caller's task-local values. A function that spawns itself must own its data, and
/// return `Pin<Box<dyn Future + Send>>`.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// use lockwright::CallPath;
///
/// let ledger = client.lock("ledger");
/// ledger.call(async |_| {
///     let task = tokio::spawn(CallPath::current().scope(ledger.lock()));
///     anyhow::Ok(task.await??.unlock().await?)
/// }).await
/// # }
/// ```
#[derive(Clone)]
pub struct CallPath {
    stack: CallStack,
    owner: Option<Owner>,
    /// Without an owner of its own, `scope` leaves the enclosing one in place.
    inherits_owner: bool,
}

impl CallPath {
    /// Returns the call path of the running code.
    pub fn current() -> Self {
        Self {
            stack: CallStack::current(),
            owner: Owner::current(),
            inherits_owner: true,
        }
    }

    /// Returns a call path with no enclosing calls and no [`Owner`].
    ///
    /// Work in its scope re-enters nothing, and waits for its callers' locks like any other task.
    /// Use it around a step in which the thread can run unrelated jobs, such as a parallel iterator
    /// on a work-stealing pool. See [`Lock::blocking_call`](crate::Lock::blocking_call).
    ///
    /// # Examples
    ///
    /// ```
    /// use lockwright::{CallPath, Client, LockError, block_on};
    ///
    /// let ledger = block_on(Client::connect("memory://"))?.lock("ledger");
    /// ledger.blocking_call(|_| {
    ///     CallPath::empty().sync_scope(|| assert!(!ledger.is_held_by_caller()));
    ///     assert!(ledger.is_held_by_caller());
    ///     Ok::<_, LockError>(())
    /// })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn empty() -> Self {
        Self {
            stack: CallStack::default(),
            owner: None,
            inherits_owner: false,
        }
    }

    /// Runs `work` as if it were awaited where this path was taken.
    ///
    /// The path replaces the calls that enclose the returned future. If it was taken outside the
    /// scope of any owner, an owner that encloses the future still applies.
    pub fn scope<F: IntoFuture>(self, work: F) -> impl Future<Output = F::Output> {
        let work = self.stack.scope(work.into_future());
        match self.owner {
            None if self.inherits_owner => Either::Right(work),
            owner => Either::Left(Owner::scope_as(owner, work)),
        }
    }

    /// Like [`scope`](Self::scope), for synchronous code. `work` runs on the calling thread,
    /// which may be in the middle of an unrelated job, so it has no owner unless the path has one.
    ///
    /// # Examples
    ///
    /// ```
    /// use lockwright::{CallPath, Client, LockError, block_on};
    ///
    /// let ledger = block_on(Client::connect("memory://"))?.lock("ledger");
    /// let audit = || ledger.blocking_call(|_| Ok::<_, LockError>(()));
    /// ledger.blocking_call(|_| {
    ///     let path = CallPath::current();
    ///     std::thread::scope(|threads| threads.spawn(|| path.sync_scope(audit)).join().unwrap())
    /// })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "blocking_scope")]
    pub fn sync_scope<T>(self, work: impl FnOnce() -> T) -> T {
        Owner::sync_scope_as(self.owner, || self.stack.sync_scope(work))
    }
}

impl fmt::Debug for CallPath {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("CallPath").finish_non_exhaustive()
    }
}
