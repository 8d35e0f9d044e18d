//! Seeded random programs. After every step, the client must agree with the model.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::task::Poll;

use client_support::virtual_time::in_virtual_time;
use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{Client, Guard, Lock, LockError, Owner};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};

use crate::model::{GuardId, Mode, Model, Request};
use crate::sites::Site;
use crate::{MILLI, SECOND, clients};

const NAMES: [&str; 2] = ["a", "b"];
const STEPS: usize = 40;
/// Each step starts this many seconds after the previous one, when background work has finished.
const STEP: u64 = 10;
/// `max_hold` and `keep_for` end between two steps.
const LIMIT: u32 = 31;

#[test]
fn client_agrees_with_the_model() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let first = number("LOCKWRIGHT_SEED");
    let count = number("LOCKWRIGHT_HISTORIES").unwrap_or(if first.is_some() { 1 } else { 150 });
    let first = first.unwrap_or(0);
    let granted: usize = (first..first + count).map(run).sum();
    assert!(granted > 0);
}

/// The owner's next guard joins the holder that has lent it the lock, and so cannot be detached.
#[test]
fn failed_multi_lock_leaves_a_loan() {
    assert!(run(12_242_359_000_006) > 0);
}

/// Returns how many acquires were granted.
fn run(seed: u64) -> usize {
    in_virtual_time(async {
        let mut program = Program {
            rng: Rng::with_seed(seed),
            clients: clients().await,
            owners: [Owner::new(), Owner::new()],
            top: Site::top(),
            models: Default::default(),
            live: BTreeMap::new(),
            lost: Vec::new(),
            parked: Vec::new(),
            now: 0,
            last_id: 0,
            trace: Vec::new(),
        };
        let steps = async {
            let start = Instant::now();
            for _ in 0..STEPS {
                let step = timeout(4 * SECOND, program.step()).await;
                step.expect("the step hangs");
                program.now += STEP;
                sleep_until(start + SECOND * program.now as u32).await;
                program.check().await;
            }
        };
        if let Err(panic) = AssertUnwindSafe(steps).catch_unwind().await {
            println!("LOCKWRIGHT_SEED={seed}\n{}", program.trace.join("\n"));
            resume_unwind(panic);
        }
        program.last_id
    })
}

struct Program {
    rng: Rng,
    clients: [Client; 2],
    owners: [Owner; 2],
    top: Site,
    models: [Model; 2],
    live: BTreeMap<GuardId, Live>,
    /// Guards of hung tasks, which are never dropped.
    lost: Vec<Guard>,
    /// Acquires that are never polled again, and the guard of the `with` that they wait in.
    parked: Vec<(GuardId, Acquire)>,
    now: u64,
    last_id: GuardId,
    trace: Vec<String>,
}

type Acquire = BoxFuture<'static, Result<Option<Guard>, LockError>>;

struct Live {
    client: usize,
    names: Vec<usize>,
    /// By name.
    modes: [Mode; 2],
    deadline: Option<u64>,
    state: State,
}

enum State {
    Bare(Guard),
    With { site: Site, parent: Option<GuardId> },
}

#[derive(Debug)]
struct Attempt {
    site: Option<GuardId>,
    client: usize,
    names: Vec<usize>,
    modes: [Mode; 2],
    owner: Option<usize>,
    has_max_hold: bool,
    is_fair: bool,
    has_label: bool,
}

impl Program {
    async fn step(&mut self) {
        let (bare, call) = (self.pick(false), self.pick(true));
        match (self.rng.u8(..20), bare, call) {
            (0..4, Some(id), _) => self.enter(id),
            (4..6, Some(id), _) => self.release(id).await,
            (6, Some(id), _) => self.downgrade(id).await,
            (7, Some(id), _) => self.keep(id).await,
            (8, Some(id), _) => self.detach(id).await,
            (9..11, _, Some(id)) => {
                self.trace.push(format!("return from {id}"));
                self.end(id);
            }
            (11..13, ..) => self.abandon().await,
            _ => self.acquire().await,
        }
    }

    fn pick(&mut self, is_with: bool) -> Option<GuardId> {
        let live = self.live.iter();
        let matching = live.filter(|(_, it)| matches!(it.state, State::With { .. }) == is_with);
        self.rng.choice(matching.map(|(id, _)| *id).collect::<Vec<_>>())
    }

    fn attempt(&mut self) -> Attempt {
        let names = [vec![0], vec![0], vec![0], vec![0], vec![1], vec![0, 1]];
        let names = self.rng.choice(names).unwrap();
        let modes = [(); 2].map(|()| [Mode::Read, Mode::Write][self.rng.usize(..2)]);
        let is_mixed = names.iter().any(|&it| self.models[it].has_readers_beside_a_writer());
        Attempt {
            site: self.pick(true).filter(|_| self.rng.u8(..5) > 0),
            client: usize::from(self.rng.u8(..4) == 0),
            modes,
            is_fair: self.rng.u8(..4) == 0,
            has_label: self.rng.u8(..4) == 0,
            owner: Some(self.rng.usize(..4)).filter(|owner| *owner < 2 && !is_mixed),
            has_max_hold: self.rng.u8(..6) == 0,
            names,
        }
    }

    fn request(&self, attempt: &Attempt, name: usize) -> Request {
        let parent = |id: &GuardId| match self.live[id].state {
            State::With { parent, .. } => parent,
            State::Bare(_) => None,
        };
        let caller = std::iter::successors(attempt.site, parent).find(|id| {
            self.live[id].client == attempt.client && self.live[id].names.contains(&name)
        });
        Request {
            client: attempt.client,
            mode: attempt.modes[name],
            owner: attempt.owner,
            caller,
        }
    }

    fn lock(&self, attempt: &Attempt) -> Lock {
        let client = &self.clients[attempt.client];
        let member = |&name: &usize| match attempt.modes[name] {
            Mode::Read => client.rw_lock(NAMES[name]).read(),
            Mode::Write => client.rw_lock(NAMES[name]).write(),
        };
        let lock = match (&attempt.names[..], attempt.modes) {
            ([name], _) => member(name),
            (_, [Mode::Write, Mode::Write]) => client.lock_all(NAMES),
            (names, _) => Lock::all(names.iter().rev().map(member)),
        };
        let lock = lock.label(if attempt.has_label { "job" } else { "" });
        let lock = if attempt.is_fair { lock.fair() } else { lock };
        match attempt.has_max_hold {
            true => lock.max_hold(LIMIT * SECOND),
            false => lock,
        }
    }

    fn as_owner<T: 'static>(
        &self,
        owner: Option<usize>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        match owner.map(|owner| self.owners[owner].clone()) {
            Some(owner) => async move { owner.scope(work).await }.boxed(),
            None => work.boxed(),
        }
    }

    fn site(&self, id: Option<GuardId>) -> &Site {
        match id.map(|id| &self.live[&id].state) {
            Some(State::With { site, .. }) => site,
            _ => &self.top,
        }
    }

    async fn acquire(&mut self) {
        let attempt = self.attempt();
        let requests: Vec<_> =
            attempt.names.iter().map(|&name| (name, self.request(&attempt, name))).collect();
        // The model has no queues, and a reader waits behind a parked writer.
        let is_behind_parked = |(_, request): &(usize, Request)| {
            request.mode == Mode::Read && request.caller.is_some() && !self.parked.is_empty()
        };
        if requests.iter().any(is_behind_parked) {
            return;
        }
        let expected = requests.iter().all(|&(name, it)| self.models[name].admits(it));
        let id = self.last_id + 1;
        self.trace.push(format!("{id} = {attempt:?}: {expected}"));
        let lock = self.lock(&attempt);
        let acquire = match self.parked.is_empty() {
            true => lock.try_lock().boxed(),
            false => lock.try_lock_for(900 * MILLI).boxed(),
        };
        let acquire = self.as_owner(attempt.owner, acquire);
        let guard = match self.site(attempt.site).run(acquire).await {
            Err(LockError::Deadlock) => None,
            result => result.unwrap(),
        };
        assert_eq!(guard.is_some(), expected, "whether the lock is granted");
        let Some(guard) = guard else {
            // A multi-lock that fails at its second name has held the first, which can leave a loan.
            let (first, request) = requests[0];
            let model = &mut self.models[first];
            if model.admits(request) {
                model.acquire(id, request);
                model.settle(self.now);
                model.release(id);
            }
            return;
        };

        let own = attempt.has_max_hold.then_some(self.now + u64::from(LIMIT));
        let callers = requests.iter().filter_map(|(_, request)| request.caller);
        let deadlines = callers.filter_map(|caller| self.live[&caller].deadline);
        let live = Live {
            deadline: deadlines.chain(own).min(),
            client: attempt.client,
            names: attempt.names,
            modes: attempt.modes,
            state: State::Bare(guard),
        };
        for (name, request) in requests {
            self.models[name].acquire(id, request);
        }
        self.live.insert(id, live);
        self.last_id = id;
    }

    /// Cancels an acquire at one of its first awaits, or leaves a waiting sibling unpolled.
    async fn abandon(&mut self) {
        let attempt = self.attempt();
        let request = self.request(&attempt, attempt.names[0]);
        let is_waiting_sibling = attempt.names.len() == 1
            && attempt.owner.is_none()
            && !self.models[attempt.names[0]].admits(request);
        let park_in = request.caller.filter(|_| is_waiting_sibling && self.parked.len() < 2);
        let polls = self.rng.usize(1..8);
        // The model does not know whether a cancelled acquire got far enough to leave a loan.
        let may_leave_a_loan =
            |&name: &usize| self.models[name].may_leave_a_loan(self.request(&attempt, name));
        if attempt.names.iter().any(may_leave_a_loan) {
            return;
        }
        self.trace.push(format!(
            "poll {polls} times, park in {park_in:?}: {attempt:?}"
        ));
        let acquire = self.lock(&attempt).lock().map(|result| result.map(Some));
        let mut acquire = self.as_owner(attempt.owner, acquire);
        let poll = async move {
            for _ in 0..polls {
                if poll_fn(|cx| Poll::Ready(acquire.poll_unpin(cx).is_ready())).await {
                    return None;
                }
                yield_now().await;
            }
            Some(acquire)
        };
        let acquire = self.site(attempt.site).run(poll).await;
        self.parked.extend(park_in.zip(acquire));
    }

    fn enter(&mut self, id: GuardId) {
        let parent = self.pick(true).filter(|_| self.rng.u8(..4) > 0);
        self.trace.push(format!("{id}.with, within {parent:?}"));
        let (live, guard) = self.take(id);
        let site = self.site(parent).nest(guard);
        self.live.insert(id, live(State::With { site, parent }));
    }

    async fn release(&mut self, id: GuardId) {
        let is_awaited = self.rng.bool();
        self.trace.push(format!("release {id}, {is_awaited}"));
        let (_, guard) = self.take(id);
        if is_awaited {
            guard.unlock().await.unwrap();
        }
        self.models.iter_mut().for_each(|model| model.release(id));
    }

    async fn downgrade(&mut self, id: GuardId) {
        let live = self.live.get_mut(&id).unwrap();
        if let (State::Bare(guard), &[name]) = (&mut live.state, &live.names[..]) {
            self.trace.push(format!("downgrade {id}"));
            guard.downgrade().await.unwrap();
            live.modes[name] = Mode::Read;
            self.models[name].downgrade(id);
        }
    }

    async fn keep(&mut self, id: GuardId) {
        let names = self.live[&id].names.clone();
        if names.iter().any(|&name| self.models[name].has_readers_beside_a_writer()) {
            return;
        }
        self.trace.push(format!("keep {id}"));
        self.take(id).1.keep_for(LIMIT * SECOND).await.unwrap();
        for name in names {
            self.models[name].keep(id, self.now + u64::from(LIMIT));
        }
    }

    async fn detach(&mut self, id: GuardId) {
        let (names, modes) = (self.live[&id].names.clone(), self.live[&id].modes);
        let mode = modes[names[0]];
        if names.iter().any(|&name| self.models[name].has_readers_beside_a_writer()) {
            return;
        }
        let expected = names
            .iter()
            .all(|&name| modes[name] == mode && self.models[name].can_detach(id));
        self.trace.push(format!("detach {id}: {expected}"));
        let handle = self.take(id).1.detach(LIMIT * SECOND).await;
        assert_eq!(handle.is_ok(), expected, "{handle:?}");
        for model in &mut self.models {
            model.release(id);
            model.settle(self.now);
        }
        let Ok(handle) = handle else { return };

        let mut request = Request {
            client: self.rng.usize(..2),
            mode,
            owner: self.rng.bool().then_some(0),
            caller: None,
        };
        if names.iter().any(|&name| self.models[name].owner_holds_locally(request)) {
            request.owner = None;
        }
        self.trace.push(format!("resume {id}: {request:?}"));
        let client = self.clients[request.client].clone();
        let resume = self.as_owner(request.owner, async move { client.resume(&handle).await });
        let state = State::Bare(resume.await.unwrap());
        for &name in &names {
            self.models[name].resume(id, request);
        }
        let live = Live {
            client: request.client,
            deadline: None,
            names,
            modes,
            state,
        };
        self.live.insert(id, live);
    }

    /// Removes a bare guard, and returns it with a function that restores its description.
    fn take(&mut self, id: GuardId) -> (impl FnOnce(State) -> Live + use<>, Guard) {
        let Live {
            client,
            names,
            modes,
            deadline,
            state: State::Bare(guard),
        } = self.live.remove(&id).unwrap()
        else {
            panic!("not a bare guard");
        };
        let restore = move |state| Live {
            client,
            names,
            modes,
            deadline,
            state,
        };
        (restore, guard)
    }

    /// Ends a guard. If it is that of a `with`, the calls within it are cancelled.
    fn end(&mut self, id: GuardId) {
        let is_child =
            |it: &Live| matches!(it.state, State::With { parent, .. } if parent == Some(id));
        while let Some((&child, _)) = self.live.iter().find(|(_, live)| is_child(live)) {
            self.end(child);
        }
        if let Some(State::Bare(guard)) = self.live.remove(&id).map(|live| live.state) {
            assert!(!guard.is_held(), "guard {id} outlives its deadline");
            self.lost.push(guard);
        }
        self.models.iter_mut().for_each(|model| model.release(id));
    }

    async fn check(&mut self) {
        let now = self.now;
        let is_overdue = |live: &Live| live.deadline.is_some_and(|deadline| deadline < now);
        while let Some((&id, _)) = self.live.iter().find(|(_, live)| is_overdue(live)) {
            self.trace.push(format!("{id} reaches its deadline"));
            self.end(id);
        }
        for (id, live) in &self.live {
            let is_held = match &live.state {
                State::Bare(guard) => guard.is_held(),
                State::With { site, .. } => site.is_open(),
            };
            assert!(is_held, "guard {id} is lost");
        }
        for (name, model) in NAMES.iter().zip(&mut self.models) {
            model.settle(now);
            let locks = self.clients[0].inspect(name).await.unwrap();
            let holders = locks.iter().flat_map(|lock| &lock.holders);
            let mode = holders.map(|it| if it.is_read { Mode::Read } else { Mode::Write });
            assert_eq!(mode.max(), model.backend_mode(), "the mode of {name}");
        }
        // A parked acquire is dropped only after it has had the chance to keep the lock alive.
        self.parked.retain(|(id, _)| self.live.contains_key(id));
    }
}
