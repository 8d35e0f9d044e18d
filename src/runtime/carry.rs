//! Copies the application's task-local values into the tasks that run its code.
//!
//! tokio cannot list such values, and not all may be copied: a load needs its caller's tenant, but
//! must not read through its caller's open transaction. So the application names them.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use futures_util::future::Either;
use tokio::task::LocalKey;

tokio::task_local! {
    static CURRENT: Carried;
}

/// The task-local keys that one client carries.
#[derive(Clone, Default)]
pub struct CarriedKeys(Vec<Arc<Capture>>);

/// The values that one caller had for those keys. `None` if it had none, which costs no allocation.
#[derive(Clone, Default)]
pub struct Carried(Option<Arc<[Box<Scope>]>>);

/// Copies the current value of one key, if it has one.
type Capture = dyn Fn() -> Option<Box<Scope>> + Send + Sync;

/// Sets one value while its argument runs.
type Scope = dyn Fn(&mut dyn FnMut()) + Send + Sync;

impl CarriedKeys {
    pub fn add<V: Clone + Send + Sync + 'static>(&mut self, key: &'static LocalKey<V>) {
        self.0.push(Arc::new(move || {
            let value = key.try_with(V::clone).ok()?;
            Some(Box::new(move |work| key.sync_scope(value.clone(), work)))
        }));
    }

    /// Returns the values that the caller has now.
    pub fn capture(&self) -> Carried {
        let scopes = Vec::from_iter(self.0.iter().filter_map(|capture| capture()));
        Carried((!scopes.is_empty()).then(|| scopes.into()))
    }
}

impl Carried {
    /// Returns the values of the innermost [`scope`](Self::scope), for code that does not know its client.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Gives `work` these values, wherever it is polled.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> + use<F> {
        if self.0.is_none() {
            return Either::Left(work);
        }
        let mut work = Box::pin(work);
        Either::Right(poll_fn(move |cx| {
            self.sync_scope(|| work.as_mut().poll(cx))
        }))
    }

    /// Like [`scope`](Self::scope), for synchronous code.
    pub fn sync_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        let Some(scopes) = &self.0 else {
            return work();
        };
        let (mut work, mut output) = (Some(work), None);
        let mut run = || output = work.take().map(|work| work());
        CURRENT.sync_scope(self.clone(), || enter(scopes, &mut run));
        output.expect("each scope runs its argument once")
    }
}

fn enter(scopes: &[Box<Scope>], work: &mut dyn FnMut()) {
    match scopes {
        [] => work(),
        [scope, rest @ ..] => scope(&mut || enter(rest, work)),
    }
}

impl fmt::Debug for Carried {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Carried").finish_non_exhaustive()
    }
}
