//! Invalidates the caches again after a write has lost its lock.
//!
//! A cache can have loaded the old value between the loss and the commit.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};

use super::confirm::{confirm, is_exclusive};
use crate::engine::{
    GuardView, MAX_CONCURRENT_REQUESTS, Session, UncancellableWork, invalidate_all,
};
use crate::locks::guard::Guard;

/// A name that was written, and the guard of an enclosing call that may have held it throughout.
pub struct Written {
    pub name: Arc<str>,
    pub enclosing: Option<GuardView>,
}

/// Invalidates the guard's exclusive names in the background. `close` waits for that.
///
/// A name is skipped if the backend confirms that its guard in `enclosing` was never lost.
pub fn invalidate(guard: &Guard, enclosing: &[GuardView], delays_close: UncancellableWork) {
    let names = guard.status().views().iter().zip(&guard.entries);
    let written = names.filter(|(view, _)| is_exclusive(view)).map(|(view, entry)| Written {
        name: entry.name.clone(),
        enclosing: enclosing.iter().find(|it| it.name() == view.name()).cloned(),
    });
    let (session, written) = (guard.session().clone(), written.collect());
    guard.session().tasks.spawn(async move {
        invalidate_unconfirmed(&session, written).await;
        drop(delays_close);
    });
}

/// Invalidates each name as soon as the backend allows, unless an enclosing call has had it throughout.
pub fn invalidate_unconfirmed(session: &Arc<Session>, written: Vec<Written>) -> BoxFuture<'_, ()> {
    let unless_confirmed = move |Written { name, enclosing }| async move {
        if let Some(view) = &enclosing {
            confirm(session, view).await;
        }
        (!enclosing.is_some_and(|view| view.is_held())).then_some(name)
    };
    let names = stream::iter(written)
        .map(unless_confirmed)
        .buffer_unordered(MAX_CONCURRENT_REQUESTS);
    let names = names.filter_map(std::future::ready).boxed();
    Box::pin(async move { invalidate_all(session, names.collect().await).await })
}
