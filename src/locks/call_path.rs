//! Passing the call path to another task.

use std::fmt;

use futures_util::future::Either;

use crate::engine::Frames;
use crate::owner::Owner;

/// The enclosing [`call`](crate::Lock::call) and [`with`](crate::Lock::with) calls, and the current
/// [`Owner`], for a spawned task to continue.
///
/// The task re-enters those locks like a sibling future, for as long as their calls last. Afterwards
/// it acquires them like any other task. A call path keeps no lock held.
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
    frames: Frames,
    owner: Option<Owner>,
}

impl CallPath {
    /// Returns the call path of the running code.
    pub fn current() -> Self {
        Self {
            frames: Frames::current(),
            owner: Owner::current(),
        }
    }

    /// Runs `work` as if it were awaited where this path was taken.
    pub fn scope<F: IntoFuture>(self, work: F) -> impl Future<Output = F::Output> {
        let work = self.frames.scope(work.into_future());
        match self.owner {
            Some(owner) => Either::Left(owner.into_scope(work)),
            None => Either::Right(work),
        }
    }
}

impl fmt::Debug for CallPath {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("CallPath").finish_non_exhaustive()
    }
}
