//! Running work under a lock that its callees can re-enter: `with` and its variants.
//!
//! A call has three steps: acquire the lock, run the work, and release the lock. A recursion repeats
//! every stack frame between the caller and the work, and a frame has room for all the temporaries of
//! its function. So the first and the last step are polled in frames of their own, which are not on
//! the stack while the work runs.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::guard::Guard;
use super::held::{FinishOnDrop, Held};
use super::lock::{Lock, MAX_WAIT};
use super::work::{ProveFirst, take};
use crate::engine::{Call, CallKind, CallStack, OwnedTicket, Release, Runner};
use crate::error::{LockError, Lost, WithError};
use crate::runtime::with_timers;

/// A larger future gets a box of its own. Filling a box copies it to the stack once, but `Pin::set` does
/// so up to three times, which work with a buffer of 1 MiB would not survive.
const MAX_INLINE_WORK: usize = 64 << 10;

/// A guard that its work can re-enter. The fields are dropped in this order.
pub(super) struct Scope {
    call: Call,
    held: FinishOnDrop,
    guard: Guard,
}

/// What the future of a guard's method owns until its first poll. The fields are dropped in this order, so
/// the `async` block must capture the whole struct, and not each field.
pub(super) struct Unstarted<F> {
    pub work: F,
    pub guard: Guard,
}

/// How a call has ended. Each public method converts this to its own result.
pub(super) enum Outcome<'a, T> {
    /// The lock was acquired under `name`, and has since been released, kept or lost.
    Acquired {
        result: Result<T, WithError<T>>,
        name: &'a str,
    },
    /// The lock did not become free in time.
    Busy,
    /// The acquire has failed.
    Failed(LockError),
}

/// The state that the steps of a call share. As their arguments and results, these values would take
/// up stack at each level of a recursion.
struct Steps<F> {
    /// Taken when it starts.
    work: Option<F>,
    /// Set if the lock was acquired.
    scope: Option<Scope>,
    /// Set if the acquire has failed.
    error: Option<LockError>,
    lock: Lock,
}

/// Polls a future in a stack frame of its own, so that its temporaries do not enlarge the caller's.
struct OwnFrame<'a, F>(Pin<&'a mut F>);

impl Lock {
    /// Like [`call`](Lock::call), for work that cannot fail, or whose output you need even if the
    /// lock turns out to have been lost. Re-entry and cancellation work as they do in `call`, so
    /// writes use [`call_to_completion`](Lock::call_to_completion).
    ///
    /// # Errors
    ///
    /// Returns [`WithError::Acquire`] with any error of [`lock`](Lock::lock). If the lock is lost,
    /// `work` is cancelled and the error is [`WithError::Lost`].
    ///
    /// If your error type only has `#[from] LockError`, add `.map_err(LockError::from)` before `?`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and then releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// use lockwright::{Lock, LockError};
    ///
    /// async fn sum_entries(ledger: &Lock) -> Result<i64, LockError> {
    ///     Ok(ledger.with(async |held| held.token()).await?)
    /// }
    ///
    /// let ledger = &client.lock("ledger");
    /// let audit = ledger.with(async |held| {
    ///     assert_eq!(sum_entries(ledger).await, Ok(held.token())); // re-enters
    /// });
    /// audit.await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "ReentrantLock")]
    pub fn with<F, Fut>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<Fut::Output, WithError<Fut::Output>>> + use<F, Fut>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future,
    {
        self.run_scoped(MAX_WAIT, work, |lock, outcome| match outcome {
            Outcome::Acquired { result, .. } => result,
            Outcome::Busy => Err(lock.timed_out().into()),
            Outcome::Failed(error) => Err(error.into()),
        })
    }

    /// Like [`with`](Lock::with), but waits at most `limit` for the lock. Returns `Ok(None)` on
    /// timeout, without calling `work`. For fallible work, prefer [`timeout`](Lock::timeout) with
    /// [`call`](Lock::call), or [`try_call`](Lock::try_call).
    ///
    /// A `limit` of zero makes a single attempt.
    ///
    /// # Errors
    ///
    /// As for [`with`](Lock::with).
    pub fn try_with_for<F, Fut>(
        &self,
        limit: Duration,
        work: F,
    ) -> impl Future<Output = Result<Option<Fut::Output>, WithError<Fut::Output>>> + use<F, Fut>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future,
    {
        self.run_scoped(limit, work, |_, outcome| match outcome {
            Outcome::Acquired { result, .. } => result.map(Some),
            Outcome::Busy => Ok(None),
            Outcome::Failed(error) => Err(error.into()),
        })
    }

    /// Acquires the lock within `limit`, runs `work`, and releases the lock.
    ///
    /// The call's state and the future of its work share one allocation, which keeps both out of the
    /// caller's future. A future above [`MAX_INLINE_WORK`] leaves its room there unused. Not inlined,
    /// because that allocation is filled from the stack.
    #[inline(never)]
    pub(super) fn run_scoped<F, Fut, T, R>(
        &self,
        limit: Duration,
        work: F,
        into_result: fn(&Self, Outcome<T>) -> R,
    ) -> impl Future<Output = R> + use<F, Fut, T, R>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future<Output = T>,
    {
        let mut steps = Steps {
            work: Some(work),
            scope: None,
            error: None,
            lock: self.clone(),
        };
        let call = Box::pin(async move {
            OwnFrame(pin!(steps.acquire(limit))).await;
            let output = pin!(steps.run()).await;
            OwnFrame(pin!(steps.release(output, into_result))).await
        });
        let proof = ProveFirst::<Fut>::default();
        // The box itself is `Unpin`, which the public futures do not promise.
        async move {
            let _proof = proof;
            call.await
        }
    }
}

impl<F, Fut> Steps<F>
where
    F: FnOnce(Held) -> Fut,
    Fut: Future,
{
    async fn acquire(&mut self, limit: Duration) {
        match self.lock.acquire_within(limit).await {
            Ok(Some(guard)) => self.scope = Some(Scope::new(guard, CallStack::current())),
            Ok(None) => {}
            Err(error) => self.error = Some(error),
        }
    }

    /// Returns `None` if the lock was not acquired, or was lost before the work had finished.
    async fn run(&mut self) -> Option<Fut::Output> {
        let scope = self.scope.as_ref()?;
        let inline = pin!(None);
        let mut boxed = None;
        let future = scope.start_into(inline, &mut boxed, &mut self.work)?;
        scope.guard.until_lost(&scope.call, future).await
    }

    async fn release<T, R>(
        &mut self,
        output: Option<T>,
        into_result: fn(&Lock, Outcome<T>) -> R,
    ) -> R {
        let outcome = match &mut self.scope {
            Some(scope) => Outcome::Acquired {
                result: scope.release(scope.close(), output).await,
                name: scope.held.held().name(),
            },
            None => self.error.take().map_or(Outcome::Busy, Outcome::Failed),
        };
        into_result(&self.lock, outcome)
    }
}

impl Guard {
    /// Like [`Lock::with`], for a lock that is already acquired, such as an election's or a resumed
    /// one.
    ///
    /// # Errors
    ///
    /// See [`WithError`].
    pub fn with<F, Fut>(
        self,
        work: F,
    ) -> impl Future<Output = Result<Fut::Output, WithError<Fut::Output>>>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future,
    {
        let proof = ProveFirst::<Fut>::default();
        let unstarted = Unstarted { work, guard: self };
        async move {
            let _proof = proof;
            let _ = &unstarted;
            if let Some(reason) = unstarted.guard.loss_reason() {
                let output = None;
                return Err(WithError::Lost { reason, output });
            }
            let mut scope = Scope::new(unstarted.guard, CallStack::current());
            let run = scope.run(unstarted.work);
            run.await
        }
    }

    /// Runs a future under the lock, and then releases the lock. If the lock is lost first, `work` is
    /// cancelled.
    ///
    /// As in [`with`](Self::with), code that `work` awaits [re-enters](Lock#re-entry) the lock.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Lost`] if the work was cancelled, or may have overlapped with another holder.
    /// To keep the output of work that has finished, use `with`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and then releases the lock.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockwright::LockError> {
    /// # let client = lockwright::Client::connect("memory://").await.unwrap();
    /// # async fn render_receipt() {}
    /// let guard = client.lock("order:42").await?;
    /// guard.run(render_receipt()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn run<F: IntoFuture>(self, work: F) -> impl Future<Output = Result<F::Output, LockError>> {
        let proof = ProveFirst::<F>::default();
        let unstarted = Unstarted { work, guard: self };
        async move {
            let _proof = proof;
            let _ = &unstarted;
            // The scope must own the future, so that it drops cancelled work before it releases the lock.
            Ok(unstarted.guard.with(|_| unstarted.work.into_future()).await?)
        }
    }
}

impl Scope {
    pub fn new(guard: Guard, callers: CallStack) -> Self {
        Self::new_as(guard, callers, CallKind::Work)
    }

    #[inline]
    pub fn new_as(mut guard: Guard, callers: CallStack, kind: CallKind) -> Self {
        guard.make_reentrant();
        Self {
            call: callers.call_as(guard.parts.iter().map(|part| part.view().clone()), kind),
            held: FinishOnDrop::new(&guard),
            guard,
        }
    }

    /// Starts `work` at once, under a guard that has just been acquired or checked. The future has a
    /// constant size, so that nesting adds to a caller's size instead of multiplying it.
    pub fn run<F, Fut>(
        &mut self,
        work: F,
    ) -> impl Future<Output = Result<Fut::Output, WithError<Fut::Output>>> + use<'_, F, Fut>
    where
        F: FnOnce(Held) -> Fut,
        Fut: Future,
    {
        let work = self.start_boxed(&mut Some(work));
        async move {
            let output = match work {
                Some(mut work) => self.guard.until_lost(&self.call, work.as_mut()).await,
                None => None,
            };
            let requested_keep = self.close();
            self.release(requested_keep, output).await
        }
    }

    pub fn guard(&self) -> &Guard {
        &self.guard
    }

    /// Returns whether the work has asked to keep the lock.
    pub fn is_kept(&self) -> bool {
        self.held.held().requested_keep().is_some()
    }

    /// Runs `work` on this thread, and returns the future that releases the lock.
    pub fn run_blocking<F, T>(
        self,
        work: F,
    ) -> impl Future<Output = Result<T, WithError<T>>> + use<F, T>
    where
        F: FnOnce(Held) -> T,
    {
        for part in &self.guard.parts {
            part.set_runner(Runner::Blocking);
        }
        let output = self.start(work);
        // After a shutdown the lock cannot be kept, but it need not end before its lease.
        if self.is_kept() && self.guard.session().shutdown.is_runtime_gone() {
            self.guard.status().views().iter().for_each(|view| view.leave_to_expire());
        }
        self.finish(output)
    }

    pub fn start<T>(&self, work: impl FnOnce(Held) -> T) -> Option<T> {
        self.guard.is_held().then(|| self.enter(work))
    }

    /// Like [`start`](Self::start), under a guard that has just been acquired or checked.
    fn start_checked<T>(&self, work: impl FnOnce(Held) -> T) -> Option<T> {
        // A re-entry has just found the lock held, but can have a deadline that has passed.
        match &*self.guard.parts {
            [part] if part.is_reentry && part.view().deadline.is_none() => Some(self.enter(work)),
            _ => self.start(work),
        }
    }

    /// Takes `work` and starts it, unless the lock is lost. Not inlined, because both can be large.
    #[inline(never)]
    fn start_into<'a, Fut>(
        &self,
        mut inline: Pin<&'a mut Option<Fut>>,
        boxed: &'a mut Option<Pin<Box<Fut>>>,
        work: &mut Option<impl FnOnce(Held) -> Fut>,
    ) -> Option<Pin<&'a mut Fut>> {
        if const { size_of::<Fut>() > MAX_INLINE_WORK } {
            Some(boxed.insert(self.start_boxed(work)?).as_mut())
        } else {
            let work = work.take()?;
            self.start_checked(|held| inline.set(Some(work(held))));
            inline.as_pin_mut()
        }
    }

    /// Takes `work` and starts it in a box, unless the lock is lost.
    fn start_boxed<Fut>(
        &self,
        work: &mut Option<impl FnOnce(Held) -> Fut>,
    ) -> Option<Pin<Box<Fut>>> {
        let future = self.start_checked(|held| Box::pin(take(work)(held)));
        // Work that has not started is also dropped before the release.
        *work = None;
        future
    }

    fn enter<T>(&self, work: impl FnOnce(Held) -> T) -> T {
        let _entered = self.guard.span.enter();
        self.call.enter(|| work(self.held.held().clone()))
    }

    /// Releases or keeps the lock. `output` is `None` if a loss prevented the work from finishing.
    fn finish<T>(mut self, output: Option<T>) -> impl Future<Output = Result<T, WithError<T>>> {
        let requested_keep = self.close();
        async move { self.release(requested_keep, output).await }
    }

    /// Ends re-entry and the `Held`. Returns the time for which the work has asked to keep the lock.
    pub fn close(&self) -> Option<Duration> {
        self.call.finish();
        self.held.finish()
    }

    /// Closes the scope of one name with a pinned ticket, and takes its hold. Returns `None` if that is
    /// to be kept, or has another guard.
    pub fn take_hold(&mut self) -> Option<OwnedTicket> {
        match self.close() {
            Some(_) => None,
            None => self.guard.parts[0].take_claim()?.hand_off().ok()?,
        }
    }

    /// Follows [`close`](Self::close). The scope must then be dropped.
    pub async fn release<T>(
        &mut self,
        requested_keep: Option<Duration>,
        output: Option<T>,
    ) -> Result<T, WithError<T>> {
        let Self { held, guard, .. } = self;
        let lost = |output| WithError::Lost {
            reason: held.held().status().loss_reason(),
            output,
        };
        let Some(output) = output else {
            return Err(lost(None));
        };
        // The waits are boxed to keep each level of a recursion small.
        let ended = match requested_keep {
            Some(time) => guard.keep(time).await,
            None if guard.fails_fast => guard.end_failing_fast().await.map_err(LockError::from),
            None => {
                let released = match guard.end().map(|release| release.map(wait_boxed)) {
                    Ok(Some(wait)) => wait.await,
                    ended => ended.map(drop),
                };
                released.map_err(LockError::from)
            }
        };
        match ended {
            Ok(()) => Ok(output),
            Err(LockError::Lost) => Err(lost(Some(output))),
            Err(error) => Err(WithError::NotKept { error, output }),
        }
    }
}

impl<F: Future> Future for OwnFrame<'_, F> {
    type Output = F::Output;

    #[inline(never)]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<F::Output> {
        self.0.as_mut().poll(cx)
    }
}

fn wait_boxed(release: Release) -> BoxFuture<'static, Result<(), Lost>> {
    Box::pin(async { with_timers(pin!(release.wait())).await })
}
