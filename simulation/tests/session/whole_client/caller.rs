//! Interprets a program's steps. `locking` and `lookup` have the steps that use the library.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, advance, sleep, timeout};

use super::observer::{Lineage, Property};
use super::program::{Action, CLIENTS, Fault, Mode, SICK_CLIENT, Step};
use super::world::{Process, World};
use crate::owner::Owner;

/// What encloses the running step.
#[derive(Clone)]
pub struct Caller {
    pub world: Arc<World>,
    pub client: usize,
    /// The task hangs or parks a future, so each of its locks needs `max_hold`.
    pub may_get_stuck: bool,
    pub lineage: Lineage,
    pub locks: Vec<EnclosingLock>,
    /// `close` waits for the enclosing work, and lets it use the client.
    pub is_uncancellable: bool,
    pub is_in_job: bool,
    /// When the outermost enclosing load started.
    pub in_load_since: Option<Instant>,
}

#[derive(Clone)]
pub struct EnclosingLock {
    pub name: &'static str,
    pub is_on_call_path: bool,
    pub owner: Option<Owner>,
    pub has_max_hold: bool,
}

/// Runs its function when dropped, so that a cancelled step is observed too.
pub struct OnDrop<F: FnMut()>(pub F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl Caller {
    pub fn new(world: Arc<World>, client: usize, may_get_stuck: bool) -> Self {
        Self {
            world,
            client,
            may_get_stuck,
            lineage: Lineage::default(),
            locks: Vec::new(),
            is_uncancellable: false,
            is_in_job: false,
            in_load_since: None,
        }
    }

    /// Runs `steps` in order, until the client is killed.
    pub fn run(self, steps: Vec<Step>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let run = async {
                for step in steps {
                    self.step(step).await;
                }
            };
            self.world.run_in(self.client, run).await;
        })
    }

    pub fn process(&self) -> &Process {
        &self.world.clients[self.client]
    }

    pub fn event(&self, event: &str, name: &str) {
        self.world.observer().event(self.client, event, name);
    }

    pub fn check(&self, property: Property, holds: bool, detail: impl FnOnce() -> String) {
        self.world.observer().check(property, holds, detail);
    }

    /// Returns whether this caller may fail, although the program has steady traffic.
    pub fn is_sick(&self) -> bool {
        self.world.mode == Mode::OneSickParty && self.client == SICK_CLIENT
    }

    pub fn check_bound(&self, name: &str, started: Instant, bound: Option<Duration>) {
        let waited = started.elapsed();
        let is_kept = bound.is_none_or(|bound| waited <= bound);
        let detail = || format!("{name} took {waited:?}, and the bound is {bound:?}");
        self.check(Property::WaitIsBounded, is_kept, detail);
    }

    /// Counts a wait within another lock or load, until the result is dropped.
    pub fn record_wait(&self) -> OnDrop<impl FnMut() + use<>> {
        let count = u32::from(!self.locks.is_empty() || self.in_load_since.is_some());
        let world = self.world.clone();
        world.observer().nested_waits.started += count;
        OnDrop(move || world.observer().nested_waits.ended += count)
    }

    /// Runs `work` in a task of the next client, with the current owner.
    pub async fn in_next_client<F>(&self, work: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut callee = self.clone();
        callee.client = (self.client + 1) % CLIENTS;
        callee.is_uncancellable = false;
        for lock in &mut callee.locks {
            lock.is_on_call_path = false;
        }
        let task = tokio::spawn(Owner::scope_as(Owner::current(), work(callee)));
        task.await.unwrap();
    }

    pub fn new_owner(&mut self) -> Owner {
        let owner = Owner::from(format!("owner-{}", fastrand::u64(..)));
        self.lineage.owners.push(owner.clone());
        owner
    }

    fn step(&self, Step { action, body }: Step) -> BoxFuture<'_, ()> {
        match action {
            Action::Sleep(length) => sleep(length).boxed(),
            Action::Lock(step) => self.lock(step, body).boxed(),
            Action::Lookup(lookup) => self.look_up(lookup, body).boxed(),
            Action::Once { slot, timeout } => self.call_once(slot, timeout, body).boxed(),
            Action::Runner(step) => self.run_runner(step, body).boxed(),
            Action::AsOwner => {
                let mut callee = self.clone();
                Owner::scope_as(Some(callee.new_owner()), callee.run(body)).boxed()
            }
            Action::Remote => self.in_next_client(|callee| callee.run(body)).boxed(),
            Action::Sequence => self.clone().run(body),
            Action::Join => {
                let branches = body.into_iter().map(|step| self.step(step));
                join_all(branches).map(drop).boxed()
            }
            Action::Repeat(count) => self.clone().run(vec![body; count as usize].concat()),
            Action::Arrivals { count, period } => self.arrive(count, period, body).boxed(),
            Action::Invalidate(key) => async { self.invalidate(key) }.boxed(),
            Action::Import => self.import().boxed(),
            Action::DropCache => async { self.world.drop_caches(self.client) }.boxed(),
            Action::Fault(fault) => self.fault(fault, body).boxed(),
        }
    }

    async fn arrive(&self, count: u32, period: Duration, body: Vec<Step>) {
        let mut tasks = Vec::new();
        for _ in 0..count {
            tasks.push(tokio::spawn(self.clone().run(body.clone())));
            sleep(period).await;
        }
        join_all(tasks).await.into_iter().for_each(Result::unwrap);
    }

    async fn fault(&self, fault: Fault, body: Vec<Step>) {
        let (world, client) = (&self.world, self.client);
        self.event("fault", "");
        match fault {
            Fault::Hang => world.is_over.raised().await,
            Fault::DropAfter(limit) => _ = timeout(limit, self.clone().run(body)).await,
            Fault::ParkAfter(limit) => {
                let mut future = self.clone().run(body);
                if timeout(limit, &mut future).await.is_err() && !world.is_over.get() {
                    world.parked.lock().unwrap().push(future);
                }
            }
            Fault::Kill => world.kill(client),
            Fault::Pause(length) => world.pause(client, length),
            Fault::Partition(length) => world.partition(client, length),
            Fault::LoseReply => world.lose_reply(client),
            Fault::Disconnect(length) => world.disconnect(client, length),
            Fault::Failover(length) => world.fail_over(length),
            Fault::Stall(length) => advance(length).await,
            Fault::Close => world.start_closing(client),
            Fault::FillServer(length) => world.fill_server(length),
            Fault::Lose(loss) => world.lose_data(loss),
            Fault::Promote(promotion) => world.promote(promotion),
        }
        // Lets a kill or a pause take effect before the next step.
        tokio::task::yield_now().await;
    }
}
