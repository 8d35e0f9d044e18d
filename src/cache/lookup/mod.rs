//! The two lookups that both kinds of cache offer.
//!
//! On a miss, the caller itself acquires the read lock and starts the load, so the function that
//! starts it can borrow. Only the load's future moves to a task, where the caller cannot cancel it.
//!
//! | Module | Job |
//! |---|---|
//! | [`many`] | `get_many_with` |
//! | [`miss`] | Leads or follows the load of a missing value |
//! | [`access`] | Gets a leader its read lock, or revalidates the entry |
//! | [`follow`] | Waits for another caller's load, and takes over if that is stuck |
//! | [`limits`] | Bounds every wait of a lookup |
//! | [`job`] | Runs a load, and caches and shares its result |
//! | [`load`] | Makes a load a callee of its read lock, and restores that lock or cancels the load |
//! | [`read_lock`] | Acquires the read lock of a load, under a volume lease if it can |
//! | [`refresh`] | Reloads old values in the background, and backs off if that fails |

mod access;
mod follow;
mod job;
mod limits;
mod load;
mod many;
mod miss;
mod read_lock;
mod refresh;

use std::convert::Infallible;
use std::panic;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use smallvec::smallvec;
use tokio::task::JoinHandle;
use tracing::Instrument;

use self::job::{LoadJob, Values};
use self::miss::{Miss, Next};
use crate::cache::entries::core::Core;
use crate::cache::entries::flight::{FlightLeader, SharedError};
use crate::cache::entries::options::Options;
use crate::cache::error::LoadError;
use crate::engine::CallStack;
use crate::error::LockError;
use crate::locks::work::{boxed, take};

impl<T> Core<T> {
    /// The first half of `get`. A handle joins the two itself, because a future around both would
    /// copy the load, and count towards the compiler's recursion limit.
    #[inline]
    pub fn get_hit(self: &Arc<Self>, options: &Options, key: &str) -> Option<Arc<T>> {
        self.sweep_unless_started();
        Some(self.hit(options, key)?.value)
    }

    /// The second half of `get`. Runs `load` within the caller's future, because it may borrow.
    pub fn get_miss<E: From<LockError>>(
        self: &Arc<Self>,
        options: &Options,
        key: &str,
        load: Pin<Box<impl Future<Output = Result<T, E>>>>,
    ) -> impl Future<Output = Result<Arc<T>, E>> {
        // Boxed to keep the future of a hit small.
        Box::pin(async move {
            // `E` cannot be shared between callers, so after a failed load a follower runs its own.
            let own_error = |_| None::<Infallible>;
            let key = match Miss::new(self, options, key).resolve_alone(own_error).await? {
                Next::Value(value) => return Ok(value),
                Next::Absent => unreachable!("only a lookup of several keys accepts an absence"),
                Next::Failed(never) => match never {},
                Next::Load(key) => key,
            };
            let job = LoadJob::new(self.clone(), options, smallvec![key]);
            job.run(load_one_value(load), |_| None).await?.map(only_value)
        })
    }

    pub async fn get_with<E, Fut>(
        self: &Arc<Self>,
        options: &Options,
        key: &str,
        load: impl FnOnce() -> Fut,
    ) -> Result<Arc<T>, LoadError<E>>
    where
        T: Send + Sync + 'static,
        E: Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
    {
        if let Some(hit) = self.hit(options, key) {
            if hit.is_due {
                let load = &mut Some(load);
                self.refresh(options, &[key], |_| load_one_value(start_shared(load)));
            }
            return Ok(hit.value);
        }
        self.start_sweeper();
        Box::pin(async {
            let own_error = |error: SharedError| error.downcast().ok();
            let key = match Miss::new(self, options, key).resolve_alone(own_error).await? {
                Next::Value(value) => return Ok(value),
                Next::Absent => unreachable!("only a lookup of several keys accepts an absence"),
                Next::Failed(error) => return Err(LoadError::Load(error)),
                Next::Load(key) => key,
            };
            let job = LoadJob::new(self.clone(), options, smallvec![key]);
            let load = {
                let load = &mut Some(load);
                load_one_value(job.start(|| start_shared(load)))
            };
            self.run_shared(job, load).await.map(only_value)
        })
        .await
    }

    /// Runs a load in a task if it can, and shares its error.
    pub async fn run_shared<E>(
        &self,
        job: LoadJob<T>,
        load: impl Future<Output = Result<Values<T>, E>> + Send + 'static,
    ) -> Result<Values<T>, LoadError<E>>
    where
        T: Send + Sync + 'static,
        E: Send + Sync + 'static,
    {
        // A load in a task could outlive its caller's wait. If it can re-enter the caller's locks,
        // it would then run inside them, concurrently with the caller.
        let is_inline =
            job.leaders().next().is_none() || CallStack::current().has_reentrant_caller();
        if !is_inline {
            job.leaders().for_each(FlightLeader::move_to_task);
        }
        // With `TryFutureExt::map_err`, rustc cannot prove the caller's future `Send` for a boxed error.
        let run = job.run(async { load.await.map_err(Arc::new) }, |error| {
            Some(error.clone() as SharedError)
        });
        if is_inline {
            return run.await?.map_err(LoadError::Load);
        }
        match self.spawn_load(run).await.map_err(|error| error.try_into_panic()) {
            Ok(result) => result?.map_err(LoadError::Load),
            Err(Ok(payload)) => panic::resume_unwind(payload),
            Err(Err(_)) => Err(LockError::Closed.into()),
        }
    }

    /// Separate, to keep its copies of `run` out of the stack frame of each nested load.
    fn spawn_load<F>(&self, run: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let run = self.locks.table().carried().scope(run);
        self.locks.session().tasks.runtime().spawn(run.in_current_span())
    }
}

/// Starts a load that can move to a task. Its type is erased, so that it does not count towards the
/// compiler's recursion limit in its caller.
fn start_shared<Fut: Future + Send + 'static>(
    load: &mut Option<impl FnOnce() -> Fut>,
) -> BoxFuture<'static, Fut::Output> {
    boxed(|| take(load)())
}

/// Hides the type of `map_ok`, with which rustc cannot prove the caller's future `Send` if `T` has a
/// lifetime. An `async` block would store the load twice.
fn load_one_value<T, E>(
    load: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<Values<T>, E>> {
    load.map_ok(one_value)
}

fn one_value<T>(value: T) -> Values<T> {
    smallvec![Some(Arc::new(value))]
}

fn only_value<T>(mut values: Values<T>) -> Arc<T> {
    values.pop().flatten().expect("the load of one key has a value")
}
