//! Invalidates the caches again after a write has lost its lock.
//!
//! A cache can have loaded the old value between the loss and the commit. Acquiring the lock once more
//! makes it drop that value.

use futures_util::FutureExt;
use tokio::time::sleep;

use super::RETRY_INTERVAL;
use super::confirm::{confirm, is_exclusive};
use crate::engine::{CallKind, CallStack, GuardView, UncancellableWork};
use crate::error::LockError;
use crate::locks::guard::Guard;
use crate::locks::lock::Lock;
use crate::runtime::join_all;

/// Invalidates the guard's exclusive names in the background. `close` waits for that.
///
/// A name is skipped if the backend confirms that its guard in `enclosing` was never lost.
pub fn invalidate(guard: &Guard, enclosing: &[GuardView], delays_close: UncancellableWork) {
    let names = guard.status().views().iter().zip(&guard.entries);
    let relocks = names.filter(|(view, _)| is_exclusive(view)).map(|(view, entry)| {
        let lock = Lock::new(view.kind, [entry.clone()]);
        relock(
            lock,
            enclosing.iter().find(|it| it.name() == view.name()).cloned(),
        )
    });
    // As uncancellable work, these acquires are admitted while the client is closing.
    let call = CallStack::default().call_as([], CallKind::Uncancellable);
    let relocks = call.stack().scope(join_all(Vec::from_iter(relocks)));
    guard.session().tasks.spawn(relocks.map(|_| drop((call, delays_close))));
}

/// Acquires and drops `lock` as soon as the backend allows, unless `enclosing` has had it throughout.
pub async fn relock(lock: Lock, enclosing: Option<GuardView>) -> Result<(), LockError> {
    if let Some(view) = enclosing {
        confirm(lock.session(), &view).await;
        if view.is_held() {
            return Ok(());
        }
    }
    loop {
        match lock.lock().await {
            Err(LockError::Unavailable(_)) => sleep(RETRY_INTERVAL).await,
            result => return result.map(drop),
        }
    }
}
