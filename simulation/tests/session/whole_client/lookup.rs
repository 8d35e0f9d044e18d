//! The steps that use a cache.

use std::collections::HashMap;
use std::mem::take;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::time::Instant;

use super::caller::{Caller, OnDrop};
use super::errors::{Call, INVALID_KEY, MIN_LOAD_LIMIT};
use super::observer::{Activity, Change, Property, RunningLoad};
use super::program::{ABSENT, Fault, Form, INVALID, KEYS, Lookup, Mode, PAIR, Step, Tag, Target};
use crate::cache::{LoadError, TupleKey};
use crate::engine::CallStack;
use crate::error::LockError;
use crate::protocol::Kind;

/// How long a lookup may wait behind one that is no longer polled, and for its own requests.
const PROMPT: Duration = Duration::from_secs(1);

/// After a load was cancelled for a writer, the lookups of its key start over this much later.
const HEAD_START: Duration = Duration::from_secs(1);

/// One lookup, from its first poll until its load starts or it returns.
#[derive(Clone)]
struct Wait {
    caller: Caller,
    lookup: Lookup,
    started: Instant,
    locks: Activity,
    loads: Activity,
    has_ended: Arc<AtomicBool>,
    /// The start of an earlier load of one of its keys, which still ran in its client when its own began.
    beside_since: Arc<OnceLock<Instant>>,
}

fn key_of(name: &str) -> &str {
    &name["c:".len()..]
}

impl Caller {
    pub async fn look_up(&self, lookup: Lookup, body: Vec<Step>) {
        let (name, key) = (lookup.key, key_of(lookup.key));
        self.event("looks up", name);
        let nested_waits = self.world.observer().nested_waits;
        let (wait, _recorded) = (Wait::new(self.clone(), lookup), self.record_wait());
        let expected = |name| match (self.world.observer().row(name), lookup.form) {
            (row, Form::Single) => (name, row.visible),
            (row, _) => (name, row.visible.max(row.imported)),
        };
        let mut expected: Vec<_> = lookup.keys().into_iter().map(expected).collect();
        let caches = self.process().caches.lock().unwrap().clone();
        let mut keyed = caches.keyed;
        let index = KEYS.iter().position(|it| *it == name);
        let mut single = index.map(|index| caches.single[index].clone());
        if let Some(limit) = lookup.read_through_after {
            keyed = keyed.read_through_after(limit);
            single = single.map(|single| single.read_through_after(limit));
        }
        if lookup.tag == Some(Tag::Change) {
            let mut observer = self.world.observer();
            let row = observer.row(name);
            row.value += 1;
            row.tagged = Some(Change {
                value: row.value,
                at: Instant::now(),
            });
        }
        for (name, expected) in &mut expected {
            if let Some(Change { value, at }) =
                lookup.tag.and(self.world.observer().row(name).tagged)
            {
                *expected = value.max(*expected);
                keyed = keyed.loaded_after(at);
                single = single.map(|single| single.loaded_after(at));
            }
        }
        if let Some(age) = lookup.refresh_after {
            keyed = keyed.refresh_after(age);
            single = single.map(|single| single.refresh_after(age));
        }
        // A body with nested steps runs only in the first load.
        let (mut body, has_loaded) = (body, AtomicBool::new(false));
        let mut load_all = |keys| {
            let body = match self.world.mode {
                Mode::Nesting => take(&mut body),
                _ => body.clone(),
            };
            // `get_with` calls the function of a miss as a load, and that of a refresh outside any call.
            if lookup.form != Form::Get && !CallStack::current().has_caller() {
                let running = match lookup.form {
                    Form::Single => Arc::default(),
                    _ => caches.refreshing.clone(),
                };
                return wait.refresh(keys, body, running).boxed();
            }
            has_loaded.store(true, Relaxed);
            wait.clone().load(keys, body).boxed()
        };
        let mut load = || load_all(vec![key.to_owned()]).map_ok(|rows| rows[0].1);
        let only = |value| HashMap::from([(key.to_owned(), value)]);
        let unshared = |error| match error {
            LoadError::Load(error) => Arc::unwrap_or_clone(error),
            LoadError::Lock(error) => error,
        };
        let result = match lookup.form {
            Form::Get => keyed.get(key, load()).await.map(only),
            Form::GetWith if name == PAIR => {
                let parts = TupleKey(('t', 1));
                keyed.clone().keyed().get_with(&parts, load).await.map(only).map_err(unshared)
            }
            Form::GetWith => keyed.get_with(key, load).await.map(only).map_err(unshared),
            Form::Single => single.unwrap().get_with(load).await.map(only).map_err(unshared),
            Form::Many(_) | Form::Page(..) => {
                let keys = lookup.keys().into_iter().map(key_of);
                keyed.get_many_with(keys, load_all).await.map_err(unshared)
            }
            Form::IfCached => match keyed.get_if_cached(key) {
                Some(value) => Ok(only(value)),
                None => return,
            },
        };
        wait.end();
        if let Some(limit) = self.world.cache_weight {
            let weight = keyed.weighted_size();
            let detail = || format!("the cache weighs {weight}, and its limit is {limit}");
            self.check(Property::WeightIsBounded, weight <= limit, detail);
        }
        self.check_bound(name, wait.started, lookup.bound);
        let call = Call::Lookup {
            lookup,
            started: wait.started,
            nested_waits,
            has_loaded: has_loaded.into_inner(),
            beside_since: wait.beside_since.get().copied(),
        };
        let values = match result {
            Ok(values) => values,
            Err(error) => return self.on_error(name, call, &error),
        };
        for (name, expected) in expected {
            if name == ABSENT {
                let detail = || "an absent key has a value".to_owned();
                self.check(
                    Property::Freshness,
                    !values.contains_key(key_of(name)),
                    detail,
                );
                continue;
            }
            self.event("has the value of", name);
            let value = *values[key_of(name)];
            let detail = || format!("{name} is {value} after the write of {expected}");
            self.check(Property::Freshness, value >= expected, detail);
        }
    }

    pub async fn import(&self) {
        self.event("imports", "");
        let values = KEYS.map(|name| {
            let mut observer = self.world.observer();
            observer.row(name).value += 1;
            observer.row(name).value
        });
        let cache = self.process().caches.lock().unwrap().keyed.clone();
        if let Err(error) = cache.clear_everywhere().await {
            return self.on_error("c", Call::Clear, &error);
        }
        self.event("has cleared", "c");
        let mut observer = self.world.observer();
        for (name, value) in KEYS.into_iter().zip(values) {
            let row = observer.row(name);
            row.imported = row.imported.max(value);
        }
    }

    pub async fn commit_and_invalidate(&self, name: &'static str) -> Result<(), LockError> {
        self.event("commits without a lock", name);
        self.world.observer().row(name).value += 1;
        let value = self.world.observer().row(name).value;
        let cache = self.process().caches.lock().unwrap().keyed.clone();
        let result = cache.invalidate_everywhere(key_of(name)).await;
        let mut observer = self.world.observer();
        let row = observer.row(name);
        match result {
            Ok(()) => row.visible = row.visible.max(value),
            // As after any write, the library acquires the lock again in the background.
            Err(LockError::Interrupted { .. }) => row.locks.started += 1,
            Err(_) => {}
        }
        result
    }

    pub fn invalidate(&self, name: &str) {
        let caches = self.process().caches.lock().unwrap();
        caches.keyed.invalidate_locally(key_of(name));
    }
}

/// Returns the activity of the locks and of the loads on all keys of a lookup.
fn activity(caller: &Caller, lookup: Lookup) -> (Activity, Activity) {
    let (mut observer, mut total) = (caller.world.observer(), <(Activity, Activity)>::default());
    for name in lookup.keys() {
        let row = observer.row(name);
        total = (total.0 + row.locks, total.1 + row.loads);
    }
    total
}

impl Wait {
    fn new(caller: Caller, lookup: Lookup) -> Self {
        let (locks, loads) = activity(&caller, lookup);
        Self {
            caller,
            lookup,
            started: Instant::now(),
            locks,
            loads,
            has_ended: Arc::default(),
            beside_since: Arc::default(),
        }
    }

    /// Reads the rows at once, as `spawn_blocking` would. The body has none of the caller's locks.
    fn refresh(
        &self,
        keys: Vec<String>,
        body: Vec<Step>,
        running: Arc<Mutex<Vec<String>>>,
    ) -> impl Future<Output = Result<Vec<(String, u64)>, LockError>> + use<> {
        let Caller {
            world,
            client,
            may_get_stuck,
            ..
        } = &self.caller;
        let caller = Caller::new(world.clone(), *client, *may_get_stuck);
        let names = self
            .lookup
            .keys()
            .into_iter()
            .filter(|name| keys.iter().any(|it| it == key_of(name)));
        let read = |name| (key_of(name).to_owned(), world.observer().row(name).value);
        let rows: Vec<_> = names.map(read).collect();

        let is_alone = !running.lock().unwrap().iter().any(|key| keys.contains(key));
        caller.check(Property::OneRefreshPerKey, is_alone, || {
            format!("{keys:?} has two refreshes")
        });
        running.lock().unwrap().extend(keys.clone());
        let own = keys.clone();
        let claim = OnDrop(move || running.lock().unwrap().retain(|key| !own.contains(key)));

        let wait = Self {
            caller,
            has_ended: Arc::new(true.into()),
            ..self.clone()
        };
        async move {
            let _claim = claim;
            let is_detached = !CallStack::current().has_reentrant_caller();
            let detail = || "a refresh can re-enter its caller's locks".to_owned();
            wait.caller.check(Property::Exclusion, is_detached, detail);
            wait.load(keys, body).await.map(|_| rows)
        }
    }

    async fn load(
        mut self,
        keys: Vec<String>,
        body: Vec<Step>,
    ) -> Result<Vec<(String, u64)>, LockError> {
        self.end();
        let world = self.caller.world.clone();
        let is_missing = |name: &&str| keys.iter().any(|key| key == key_of(name));
        let names: Vec<_> = self.lookup.keys().into_iter().filter(is_missing).collect();
        let mut rows = Vec::new();
        let own = RunningLoad {
            client: self.caller.client,
            since: Instant::now(),
        };
        for &name in &names {
            self.caller.event("loads", name);
            let mut observer = world.observer();
            if self.lookup.read_through_after.is_none() {
                let kind = Kind::Read;
                observer.check_exclusion(Target { name, kind }, &self.caller.lineage);
            }
            observer.row(name).loads.started += 1;
            let running = &mut observer.row(name).running_loads;
            if let Some(earlier) = running.iter().find(|it| it.client == own.client) {
                self.beside_since.get_or_init(|| earlier.since);
            }
            running.push(own);
            rows.push((key_of(name).to_owned(), observer.row(name).value));
        }
        let since = *self.caller.in_load_since.get_or_insert_with(Instant::now);
        let has_finished = AtomicBool::new(false);
        let _activity = OnDrop(|| {
            let is_cancelled = !has_finished.load(Relaxed) && since.elapsed() >= MIN_LOAD_LIMIT;
            let mut observer = world.observer();
            for name in &names {
                let row = observer.row(name);
                row.loads.ended += 1;
                let position = row.running_loads.iter().position(|it| *it == own);
                row.running_loads.remove(position.expect("it was added above"));
                row.cancelled_at = is_cancelled.then(Instant::now).or(row.cancelled_at);
            }
        });
        self.caller.run(body).await;
        has_finished.store(true, Relaxed);
        if names.contains(&INVALID) {
            return Err(LockError::Refused(INVALID_KEY.to_owned()));
        }
        rows.retain(|(key, _)| key != key_of(ABSENT));
        Ok(rows)
    }

    /// Checks the length of the wait, if nothing that the program did explains a long one.
    fn end(&self) {
        let (world, keys) = (&self.caller.world, self.lookup.keys());
        if self.has_ended.swap(true, Relaxed)
            || world.mode != Mode::Nesting
            || matches!(world.fault, Some(Fault::Pause(_)))
        {
            return;
        }
        let (locks, loads) = activity(&self.caller, self.lookup);
        let is_reentry = self.caller.locks.iter().any(|lock| keys.contains(&lock.name))
            || !self.caller.lineage.owners.is_empty();
        let is_backend_healthy = matches!(
            world.fault,
            None | Some(Fault::Hang | Fault::DropAfter(_) | Fault::ParkAfter(_))
        );
        let limit = match self.lookup.read_through_after {
            _ if !loads.was_idle_since(self.loads) => return,
            // The lookup may first wait for a stalled one.
            Some(limit) if !is_reentry => limit + PROMPT,
            _ if is_backend_healthy && locks.was_idle_since(self.locks) => PROMPT,
            _ => return,
        };
        let restarts = keys
            .iter()
            .filter_map(|it| Some(world.observer().row(it).cancelled_at? + HEAD_START));
        let waited = restarts.fold(self.started, Instant::max).elapsed();
        let detail = || format!("{:?} waited {waited:?}", self.lookup);
        self.caller.check(Property::LookupIsPrompt, waited <= limit, detail);
    }
}
