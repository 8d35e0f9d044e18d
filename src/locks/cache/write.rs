//! A write that neither its caller nor the loss of its lock can cut short.
//!
//! Cancelling a future does not cancel a `COMMIT` that is on its way. If the write lock ended in
//! between, a cache could load the old value and keep it indefinitely.

use std::panic;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::Instrument;

use crate::engine::{Frames, Runner, renew_one};
use crate::error::LockError;
use crate::locks::call::flatten;
use crate::locks::call_path::CallPath;
use crate::locks::guard::Guard;
use crate::locks::held::Held;
use crate::locks::lock::Lock;
use crate::locks::scoped::Scope;
use crate::locks::uninterrupted;
use crate::protocol::Kind;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl Lock {
    /// Like [`call`](Lock::call), but once `work` has started, it runs to completion in a task of its
    /// own, and the lock stays held until then. Use this to change cached data.
    ///
    /// `work` is not cancelled if the lock is lost, so it should use the fencing token. Caches can
    /// then load the old value before the change is committed. A write lock is therefore acquired
    /// once more afterwards, as soon as the backend allows, which invalidates them again.
    ///
    /// # Errors
    ///
    /// As for [`call`](Lock::call).
    ///
    /// # Panics
    ///
    /// A panic in `work` releases the lock and resumes in the caller.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped while it waits for the lock, `work` is never called. After that,
    /// dropping it only discards the result. The locks of the enclosing calls stay held too, and
    /// [`Client::close`](crate::Client::close) waits for the work.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # async fn update_price(_: &str, _: u32) -> anyhow::Result<()> { Ok(()) }
    /// let prices = client.cache::<u32>("prices", 10_000);
    /// prices.write("boots").call_to_completion(|_| update_price("boots", 80)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "spawn", alias = "uncancellable")]
    pub fn call_to_completion<F, Fut, T, E>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + use<F, Fut, T, E>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: From<LockError> + Send + 'static,
    {
        let lock = self.clone();
        async move {
            let guard = lock.lock().await.map_err(|error| lock.explain(error))?;
            let session = guard.session().clone();
            let (name, close_delay) = (guard.shared_name(), session.delay_close());
            for part in &guard.parts {
                part.set_runner(Runner::Blocking);
            }
            let callers = Frames::current().pin();
            let scope = Scope::new(guard, callers.frames());
            let work = scope.start(|held| CallPath::current().scope(work(held)));
            let outer = callers.views().cloned().collect();
            let work = work.map(|work| uninterrupted::run(work, scope.guard(), outer));
            let complete = async move {
                let output = match work {
                    Some(work) => Some(work.await),
                    None => None,
                };
                let is_write = lock.options.kind == Kind::Write && output.is_some();
                let may_be_stale = is_write && !is_confirmed(scope.guard()).await;
                let entries = scope.guard().entries.clone();
                let result = scope.finish(output).await;
                drop(callers);
                if may_be_stale {
                    let writes = entries.into_iter().map(|it| Lock::new(Kind::Write, [it]));
                    let invalidations = join_all(writes.map(invalidate));
                    tokio::spawn(async move { (invalidations.await, close_delay) });
                }
                result
            };
            let task = session.runtime.spawn(complete.in_current_span());
            match task.await.map_err(|error| error.try_into_panic()) {
                Ok(result) => flatten(result, &name),
                Err(Ok(payload)) => panic::resume_unwind(payload),
                Err(Err(_)) => Err(LockError::Closed.into()),
            }
        }
    }
}

/// Asks the backend whether the lock has been held up to now. A release cannot tell: the reply to
/// its retry is the same whether the first attempt succeeded or the server has restarted.
async fn is_confirmed(guard: &Guard) -> bool {
    let renewals = guard.parts.iter().map(async |part| {
        let renewed = renew_one(guard.session(), &part.view().pin_ticket(), None).await;
        matches!(renewed, Ok(Some(_)))
    });
    guard.is_held() && !join_all(renewals).await.contains(&false)
}

async fn invalidate(write: Lock) {
    while let Err(LockError::Unavailable(_)) = write.lock().await {
        sleep(RETRY_INTERVAL).await;
    }
}
