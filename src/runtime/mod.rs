//! Integration with tokio, for callers inside and outside a runtime.
//!
//! An application task that blocks its worker must not stop a client. So a task that others depend
//! on either runs on the [`background`] thread, or is started with [`spawn`].

mod carry;
mod exit;
mod join;
mod process_local;
mod sort;
mod stall_monitor;
mod task;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::OnceLock;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};
use tokio::task::{JoinHandle, unconstrained};

pub(crate) use self::carry::{Carried, CarriedKeys};
pub(crate) use self::exit::{EXIT_TIMEOUT, ExitBudget};
#[allow(unused_imports, reason = "only the Redis backends need `try_join_all`")]
pub(crate) use self::join::{join_all, try_join_all};
use self::process_local::ProcessLocal;
pub(crate) use self::sort::sort_by_key;
#[allow(unused_imports, reason = "only the fred driver needs it")]
pub(crate) use self::stall_monitor::{Stall, watch_stalls};
use self::task::Task;

/// Serves `block_on` and other executors. It starts on first use and never shuts down.
static FALLBACK_RUNTIME: ProcessLocal<OnceLock<Runtime>> = ProcessLocal::new();

/// Separate from [`FALLBACK_RUNTIME`], on which an application can spawn tasks that block.
static BACKGROUND_RUNTIME: ProcessLocal<OnceLock<Runtime>> = ProcessLocal::new();

fn start_runtime(thread_name: &str) -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(thread_name)
        .enable_all()
        .build()
        .expect("failed to start lockwright's background runtime")
}

/// Returns the process-wide runtime that runs no application task.
pub(crate) fn background() -> &'static Handle {
    let start = || start_runtime("lockwright-io");
    let runtime = BACKGROUND_RUNTIME.current().get_or_init(|| {
        // A guard in a thread-local variable can get here when tokio's context is gone.
        if is_thread_exiting() {
            let helper = std::thread::spawn(start).join();
            return helper.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        start()
    });
    runtime.handle()
}

fn fallback() -> &'static Runtime {
    FALLBACK_RUNTIME.current().get_or_init(|| start_runtime("lockwright-sync"))
}

/// Returns whether `runtime` is the one behind [`block_on`].
pub(crate) fn is_fallback(runtime: &Handle) -> bool {
    FALLBACK_RUNTIME
        .current()
        .get()
        .is_some_and(|fallback| fallback.handle().id() == runtime.id())
}

fn is_background(runtime: &Handle) -> bool {
    BACKGROUND_RUNTIME
        .current()
        .get()
        .is_some_and(|background| background.handle().id() == runtime.id())
}

/// Spawns a task on the current runtime that keeps running for as long as one worker is free.
///
/// The task is exempt from tokio's cooperative budget. Otherwise a future inside a
/// `FuturesUnordered` could be left waiting for a wakeup that a blocked worker has deferred.
pub(crate) fn spawn(future: impl Future + Send + 'static) -> AbortHandle {
    spawn_on(&Handle::current(), future)
}

/// Like [`spawn`], on any runtime.
pub(crate) fn spawn_on(runtime: &Handle, future: impl Future + Send + 'static) -> AbortHandle {
    spawn_boxed(runtime, future.map(drop).boxed())
}

fn spawn_boxed(runtime: &Handle, future: BoxFuture<'static, ()>) -> AbortHandle {
    let (future, handle) = abortable(future);
    // A single worker has no peer to take over.
    if runtime.metrics().num_workers() == 1 {
        runtime.spawn(future);
    } else {
        let task = Task::new(future);
        stall_monitor::register(runtime, &task);
        task.move_to_new_host(runtime);
    }
    handle
}

/// Runs a future to completion from synchronous code. A background thread renews leases between
/// calls.
///
/// # Forking
///
/// After `fork`, the child must connect a new [`Client`](crate::Client), which gets threads of its
/// own. The clients, guards and caches that the child inherits belong to the parent. In the child,
/// their requests fail with [`LockError::Refused`](crate::LockError::Refused), and they release
/// nothing. They receive no events either, so an inherited cache can return a stale value. With
/// [`keep_free`](crate::Connect::keep_free), both processes can hold a lock that an inherited client
/// had retained. Do not fork within `block_on`.
///
/// # Panics
///
/// Panics if called from an async context.
///
/// # Examples
///
/// ```
/// use lockwright::{Client, block_on};
///
/// # fn import() {}
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let client = block_on(Client::connect("memory://"))?;
/// let guard = block_on(client.lock("import"))?;
/// import();
/// block_on(guard.unlock())?;
/// # Ok(())
/// # }
/// ```
pub fn block_on<F: IntoFuture>(work: F) -> F::Output {
    fallback().block_on(work.into_future())
}

/// Lets `future` use tokio's timers even if another executor polls it.
pub(crate) async fn with_timers<T>(mut future: Pin<&mut impl Future<Output = T>>) -> T {
    poll_fn(|cx| {
        // Not the client's runtime, which may shut down before the future completes.
        let _context = Handle::try_current().is_err().then(|| fallback().enter());
        future.as_mut().poll(cx)
    })
    .await
}

/// Returns whether this thread is exiting and has destroyed tokio's context. Entering a runtime or
/// creating a timer would then panic, but spawning through a `Handle` still works.
pub(crate) fn is_thread_exiting() -> bool {
    Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

/// Ensures that timers created in this scope stay valid if their future later moves to `target`.
pub(crate) fn enter_durable_timers(target: &Handle) -> Option<EnterGuard<'static>> {
    let is_on_target = Handle::try_current().is_ok_and(|current| current.id() == target.id());
    (!is_on_target).then(|| fallback().enter())
}

/// Sends a request ahead of the caller's later ones, and discards the reply in the background.
/// Returns the task that waits for it, if one is needed.
pub(crate) fn send_now<F>(request: F) -> Option<JoinHandle<F::Output>>
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut request = unconstrained(request.boxed());
    let is_pending = (&mut request).now_or_never().is_none();
    is_pending.then(|| tokio::spawn(request))
}
