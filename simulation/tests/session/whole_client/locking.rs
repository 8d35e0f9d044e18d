//! The steps that acquire locks explicitly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use super::caller::{Caller, EnclosingLock, OnDrop};
use super::errors::Call;
use super::observer::Property;
use super::program::{Fault, JOB, KEYS, LockStep, Step, Style, Target, Via};
use crate::error::LockError;
use crate::locks::{Guard, Held, Lock};
use crate::owner::Owner;
use crate::protocol::Kind;
use crate::{MILLI, SECOND};

/// The `max_hold` of a task that gets stuck, and the `timeout` of a lock that is out of order.
pub const IMPOSED_LIMIT: Duration = Duration::from_secs(3);

/// How long a guard outlives its caller, and a detached lock lasts.
pub const AFTERLIFE: Duration = Duration::from_secs(2);

/// How far an acquire may exceed its timeout, or one second if that is more, during an outage.
const TIMEOUT_ALLOWANCE: Duration = Duration::from_millis(2100);

/// How long the event of a disconnect may take to arrive, behind earlier ones.
const NOTICE_TIME: Duration = Duration::from_millis(10);

/// One acquire, from its first poll until its work starts or it fails.
#[derive(Clone)]
pub struct Attempt {
    caller: Caller,
    step: LockStep,
    started: Instant,
    has_ended: Arc<AtomicBool>,
}

impl Caller {
    pub async fn lock(&self, step: LockStep, body: Vec<Step>) {
        let (attempt, lock) = self.attempt(step);
        let _activity = (attempt.record_activity(), self.record_wait());
        let work = |held| attempt.clone().run_callee(held, body.clone());
        let result = match attempt.step.style {
            _ if attempt.is_invalidation() => {
                self.commit_and_invalidate(attempt.step.targets[0].name).await
            }
            Style::Call => lock.call(work).await,
            Style::TryCall => lock.try_call(work).await.map(drop),
            Style::ToCompletion => lock.call_to_completion(work).await,
            _ => match lock.lock().await {
                Ok(guard) if attempt.step.style == Style::GuardToCompletion => {
                    attempt.end_wait();
                    // A fault can then come between the two steps.
                    sleep(MILLI).await;
                    guard.call_to_completion(work).await
                }
                Ok(guard) => attempt.run_guard(guard, body.clone()).await,
                Err(error) => Err(error),
            },
        };
        attempt.finish(result);
    }

    pub async fn call_once(&self, slot: u64, timeout: Option<Duration>, body: Vec<Step>) {
        // The manual rules out a job that waits for itself.
        if self.is_in_job {
            return;
        }
        let (mut attempt, lock) = self.attempt(LockStep {
            timeout,
            ..LockStep::new(JOB, Kind::Exclusive, Style::Call)
        });
        attempt.caller.is_in_job = true;
        let _wait = self.record_wait();
        let has_succeeded = AtomicBool::new(false);
        let work = async |held| {
            let is_due = slot > self.world.observer().completed_slot;
            let is_due = is_due || self.world.aftermath.lock().unwrap().may_lack_record;
            let detail = || format!("slot {slot} ran again");
            self.check(Property::OneSuccessPerSlot, is_due, detail);
            attempt.clone().run_callee(held, body).await?;
            has_succeeded.store(true, Relaxed);
            Ok(())
        };
        let result = lock.call_once(UNIX_EPOCH + SECOND * slot as u32, work).await;
        if has_succeeded.load(Relaxed) {
            let is_reported = match &result {
                Ok(_) => {
                    let completed = &mut self.world.observer().completed_slot;
                    *completed = slot.max(*completed);
                    true
                }
                // Only a loss may keep a success from being recorded. A full server causes none.
                Err(LockError::Interrupted { reason, .. }) => {
                    self.world.state(self.client).is_impaired || reason.as_str() == "max_hold"
                }
                Err(_) => false,
            };
            let detail = || format!("slot {slot} succeeded, but the result is {result:?}");
            self.check(Property::OneSuccessPerSlot, is_reported, detail);
        }
        attempt.finish(result.map(drop));
    }

    pub fn attempt(&self, mut step: LockStep) -> (Attempt, Lock) {
        if self.could_deadlock(&step.targets) {
            step.timeout.get_or_insert(IMPOSED_LIMIT);
        }
        if self.may_get_stuck {
            step.max_hold.get_or_insert(IMPOSED_LIMIT);
            // A resumed guard has no `max_hold`.
            if step.style == Style::Detach {
                step.style = Style::Guard;
            }
        }
        let lock_on = |Target { name, kind }: &Target| match KEYS.iter().position(|key| key == name)
        {
            Some(index) if step.via == Via::Cached => {
                self.process().caches.lock().unwrap().single[index].write()
            }
            _ => Lock::new(*kind, [self.process().table.entry(name.to_string())]),
        };
        let mut lock = match &*step.targets {
            [target] => lock_on(target),
            targets => Lock::all(targets.iter().map(lock_on)),
        };
        if let Some(limit) = step.timeout {
            lock = lock.timeout(limit);
        }
        if let Some(limit) = step.max_hold {
            lock = lock.max_hold(limit);
        }
        if step.fails_fast {
            lock = lock.fail_fast();
        }
        if step.reports_position {
            lock = lock.on_wait(|_| ());
        }
        self.event("acquires", step.targets[0].name);
        let attempt = Attempt {
            caller: self.clone(),
            step,
            started: Instant::now(),
            has_ended: Arc::default(),
        };
        (attempt, lock)
    }

    /// Returns whether the program itself may take explicit locks in a cycle here.
    fn could_deadlock(&self, targets: &[Target]) -> bool {
        let Some(last) = self.locks.iter().max_by_key(|lock| lock.name) else {
            return false;
        };
        let is_reentry = last.name == targets[0].name
            && !targets[0].kind.is_semaphore()
            && (last.is_on_call_path || (last.owner.is_some() && last.owner == Owner::current()));
        targets[0].name <= last.name && !is_reentry
    }
}

impl Attempt {
    fn is_invalidation(&self) -> bool {
        let step = &self.step;
        step.via == Via::Invalidation
            && step.timeout.or(step.max_hold).is_none()
            && !step.fails_fast
    }

    fn record_activity(&self) -> OnDrop<impl FnMut() + use<>> {
        let world = self.caller.world.clone();
        let mut names: Vec<_> = self.step.targets.iter().map(|target| target.name).collect();
        // Such work keeps the locks of its callers, even if they are cancelled.
        if self.step.style.is_uncancellable() {
            names.extend(self.caller.locks.iter().map(|lock| lock.name));
        }
        for name in &names {
            world.observer().row(name).locks.started += 1;
        }
        OnDrop(move || {
            for name in &names {
                world.observer().row(name).locks.ended += 1;
            }
        })
    }

    fn finish(&self, result: Result<(), LockError>) {
        self.end_wait();
        if let Err(error) = result {
            self.caller
                .on_error(self.step.targets[0].name, Call::Acquire(&self.step), &error);
        }
    }

    fn end_wait(&self) {
        if self.has_ended.swap(true, Relaxed) {
            return;
        }
        self.caller
            .check_bound(self.step.targets[0].name, self.started, self.step.bound);
        let single_attempt = self.step.is_single_attempt().then(|| self.time_at_closed_gate());
        if let Some(limit) = single_attempt.or(self.step.timeout).filter(|_| !self.may_be_paused())
        {
            let waited = self.started.elapsed();
            let is_kept = waited <= limit.max(SECOND) + TIMEOUT_ALLOWANCE;
            let detail = || format!("{:?} waited {waited:?}", self.step);
            self.caller.check(Property::TimeoutIsKept, is_kept, detail);
        }
        if self.step.fails_fast {
            self.check_that_no_outage_was_awaited();
        }
    }

    /// A single attempt waits for its answer, even if that takes until the gate opens.
    fn time_at_closed_gate(&self) -> Duration {
        let id = &self.caller.process().id;
        let nodes = self.caller.world.nodes.iter();
        let closed_until = nodes.filter_map(|node| node.epochs().closed_until(id)).max();
        closed_until.map_or(Duration::ZERO, |time| time - self.started)
    }

    /// An acquire that is not polled cannot return. A load is paused once an outage has outlasted the
    /// cache's lease.
    fn may_be_paused(&self) -> bool {
        let caller = &self.caller;
        matches!(caller.world.fault, Some(Fault::Pause(_)))
            || (caller.in_load_since.is_some()
                && caller.world.has_outlasted_cache_lease(caller.client, self.started))
    }

    fn check_that_no_outage_was_awaited(&self) {
        let (caller, targets) = (&self.caller, &self.step.targets);
        let may_reenter = !caller.locks.is_empty()
            || caller.in_load_since.is_some()
            || !caller.lineage.owners.is_empty();
        let needs_server = !may_reenter && targets.iter().any(|it| caller.world.is_faulty(it.name));
        if let Some(outage) = caller.world.state(caller.client).disconnect.filter(|_| needs_server)
        {
            let end = outage.end.min(Instant::now());
            let waited = end - outage.start.max(self.started);
            let detail = || format!("{:?} waited {waited:?} while disconnected", self.step);
            caller.check(Property::TimeoutIsKept, waited <= NOTICE_TIME, detail);
        }
    }

    /// Starts the section at once, because the guard may be lost before the future is polled.
    pub fn run_callee(
        self,
        held: Held,
        body: Vec<Step>,
    ) -> impl Future<Output = Result<(), LockError>> + use<> {
        let token = held.token();
        let section = self.begin(token, move || held.is_held());
        section.run(body).map(Ok)
    }

    async fn run_guard(&self, guard: Guard, body: Vec<Step>) -> Result<(), LockError> {
        let section = self.begin_under(&guard);
        match self.step.style {
            Style::Escape => {
                tokio::spawn(async move {
                    sleep(AFTERLIFE).await;
                    drop((section, guard));
                });
                Ok(())
            }
            Style::Detach => {
                let holder = section.callee.clone();
                drop(section);
                let handle = guard.detach(AFTERLIFE).await?;
                let mut attempt = self.clone();
                let resume = async move |mut caller: Caller| {
                    let (owner, table) = (caller.new_owner(), caller.process().table.clone());
                    attempt.caller = caller;
                    let resumed = async {
                        let guard = handle.resume(&table).await?;
                        attempt.begin_under(&guard).run(body).await;
                        guard.unlock().await
                    };
                    attempt.finish(owner.scope(resumed).await);
                };
                holder.in_next_client(resume).await;
                Ok(())
            }
            _ => {
                section.run(body).await;
                Ok(guard.unlock().await?)
            }
        }
    }

    fn begin_under(&self, guard: &Guard) -> Section {
        let views = guard.status().views().to_vec();
        self.begin(guard.token(), move || views.iter().all(|it| it.is_held()))
    }

    fn begin(&self, token: i64, is_held: impl Fn() -> bool + Send + Sync + 'static) -> Section {
        self.end_wait();
        let (caller, LockStep { targets, style, .. }) = (&self.caller, &self.step);
        caller.event("holds", targets[0].name);
        let is_closing = caller.world.state(caller.client).close_called_at.is_some();
        let is_admitted = !is_closing || caller.is_uncancellable || !is_held();
        let detail = || format!("{:?} started after close was called", self.step);
        caller.check(Property::NoWorkAfterClose, is_admitted, detail);

        let mut callee = caller.clone();
        callee.is_uncancellable |= style.is_uncancellable();
        let (is_held, mut indices) = (Arc::new(is_held), Vec::new());
        for &target in targets {
            callee.locks.push(EnclosingLock {
                name: target.name,
                is_on_call_path: style.is_uncancellable()
                    || matches!(style, Style::Call | Style::TryCall),
                owner: Owner::current(),
                has_max_hold: self.step.max_hold.is_some(),
            });
            if is_held() {
                let is_held = is_held.clone();
                let is_held = Box::new(move || is_held());
                let mut observer = caller.world.observer();
                indices.push(observer.begin(target, token, &caller.lineage, is_held));
            }
        }
        callee.lineage.sections.extend(&indices);
        Section {
            _activity: Box::new(self.record_activity()),
            attempt: self.clone(),
            callee,
            indices,
            is_held,
        }
    }
}

/// The time during which application code relies on a guard.
struct Section {
    attempt: Attempt,
    callee: Caller,
    indices: Vec<usize>,
    is_held: Arc<dyn Fn() -> bool + Send + Sync>,
    _activity: Box<dyn Send + Sync>,
}

impl Section {
    async fn run(self, body: Vec<Step>) {
        self.callee.clone().run(body).await;
        let (world, step) = (&self.callee.world, &self.attempt.step);
        if world.state(self.callee.client).is_killed {
            return;
        }
        // The library now acquires the locks again in the background, at a time that is not observed.
        if step.style.is_uncancellable() && !(self.is_held)() {
            for target in &step.targets {
                world.observer().row(target.name).locks.started += 1;
            }
        }
        let is_protected = (self.is_held)() || self.is_left_to_expire();
        for target in step.targets.iter().filter(|it| it.kind == Kind::Write) {
            self.callee.event("commits", target.name);
            let mut observer = world.observer();
            let row = observer.row(target.name);
            row.value += 1;
            if is_protected {
                row.visible = row.value;
            }
        }
    }

    /// A write that outlasts `close` keeps its lock until the lease ends.
    fn is_left_to_expire(&self) -> bool {
        let (world, step) = (&self.callee.world, &self.attempt.step);
        let close_called_at = world.state(self.callee.client).close_called_at;
        step.style.is_uncancellable()
            && step.max_hold.is_none()
            && self.attempt.caller.locks.is_empty()
            && close_called_at.is_some_and(|at| at.elapsed() < world.lease / 2)
    }
}

impl Drop for Section {
    fn drop(&mut self) {
        for &index in &self.indices {
            let _is_held = self.callee.world.observer().end(index);
        }
    }
}
