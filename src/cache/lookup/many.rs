//! Looking up several keys with one load.
//!
//! The caller first loads the keys that it can have without waiting, and joins the flights of those
//! that other callers are loading. It then waits for one of the remaining keys, like any lookup and
//! while it holds no other, and again adds those that need no waiting. So it cannot deadlock with a
//! writer of several keys, or with another caller.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, TryFutureExt, stream};
use tokio::time::Instant;

use super::access::Access;
use super::job::{LoadJob, LoadKey, Values};
use super::limits::LookupLimits;
use super::load::PerKey;
use super::miss::{Miss, Next, Waited};
use crate::cache::entries::core::Core;
use crate::cache::entries::flight::{self, FlightLeader, Participant, SharedError};
use crate::cache::entries::options::Options;
use crate::cache::entries::protection::Protection;
use crate::cache::error::LoadError;
use crate::error::LockError;
use crate::locks::validate::{self, MAX_NAMES};
use crate::protocol::Feature;

pub const MAX_CONCURRENT_ATTEMPTS: usize = 1024;

/// A further key's part in a load.
enum Role<T> {
    Leader(FlightLeader<T>),
    /// The caller may be writing the key, so its value is neither shared nor cached.
    Unshared,
    Follower,
    /// The flight that it has followed has ended, with a value or an absence.
    Served(Option<Arc<T>>),
}

/// The result of one attempt on a further key.
#[allow(
    clippy::large_enum_variant,
    reason = "a box would cost each miss an allocation"
)]
enum Attempt<T> {
    Found(Option<Arc<T>>),
    Load(Option<Protection>),
    Busy,
}

/// The progress of one call.
struct Lookup<'a, T> {
    found: HashMap<String, Arc<T>>,
    /// Sorted by key.
    missing: VecDeque<Miss<'a, T>>,
    limits: LookupLimits,
}

/// The keys of one load, sorted.
struct Batch<T> {
    keys: Vec<String>,
    loads: PerKey<LoadKey<T>>,
}

impl<T: Send + Sync + 'static> Core<T> {
    pub async fn get_many_with<E, Fut, Found>(
        self: &Arc<Self>,
        options: &Options,
        mut keys: Vec<String>,
        mut load: impl FnMut(Vec<String>) -> Fut,
    ) -> Result<HashMap<String, Arc<T>>, LoadError<E>>
    where
        E: Send + Sync + 'static,
        Fut: Future<Output = Result<Found, E>> + Send + 'static,
        Found: IntoIterator<Item = (String, T)>,
    {
        if keys.len() > MAX_NAMES {
            return Err(LockError::Refused(validate::too_many_names()).into());
        }
        keys.sort_unstable();
        keys.dedup();
        let mut lookup = Lookup {
            found: HashMap::with_capacity(keys.len()),
            missing: VecDeque::new(),
            limits: LookupLimits::new(options, self.locks.session()),
        };
        let mut due = Vec::new();
        for key in &keys {
            match self.hit(options, key) {
                Some(hit) => {
                    due.extend(hit.is_due.then_some(key.as_str()));
                    lookup.found.insert(key.clone(), hit.value);
                }
                None => {
                    let mut miss = Miss::new(self, options, key);
                    miss.batch = Some(&keys);
                    lookup.missing.push_back(miss);
                }
            }
        }
        lookup.missing.iter().try_for_each(Miss::validate)?;
        if !due.is_empty() {
            self.refresh(options, &due, |keys| {
                let order: Vec<_> = keys.iter().map(|&key| key.to_owned()).collect();
                load(order.clone()).map_ok(move |found| in_order(&order, found))
            });
        }

        let mut first = None;
        while !lookup.missing.is_empty() || first.is_some() {
            self.start_sweeper();
            let Batch { keys, loads } = lookup.gather(first.take()).await;
            if !keys.is_empty() {
                let (job, order) = (LoadJob::new(self.clone(), options, loads), keys.clone());
                let values =
                    job.start(|| load(keys.clone())).map_ok(move |found| in_order(&order, found));
                let started = Instant::now();
                let values = self.run_shared(job, values).await?;
                let loaded = keys.into_iter().zip(values);
                lookup.found.extend(loaded.filter_map(|(key, value)| Some((key, value?))));
                lookup.limits.on_own_load(started);
            }
            let Some(mut miss) = lookup.missing.pop_front() else {
                break;
            };
            let own_error = |error: SharedError| error.downcast().ok();
            match miss.resolve(&mut lookup.limits, own_error).await? {
                Next::Value(value) => drop(lookup.found.insert(miss.key.to_owned(), value)),
                Next::Absent => {}
                Next::Failed(error) => return Err(LoadError::Load(error)),
                Next::Load(load) => first = Some((miss, load)),
            }
        }
        Ok(lookup.found)
    }
}

impl<'a, T: Send + Sync> Lookup<'a, T> {
    /// Returns `first`, and the missing keys that need no waiting.
    async fn gather(&mut self, first: Option<(Miss<'a, T>, LoadKey<T>)>) -> Batch<T> {
        let (mut others, limits) = (std::mem::take(&mut self.missing), &self.limits);
        let roles: Vec<_> = others.iter_mut().map(|miss| role(miss, limits)).collect();
        let attempts: Vec<_> = {
            let first = first.as_ref().map(|(_, load)| load);
            let reads_through = first.is_some_and(|load| load.protection.is_none());
            let attempt = |(miss, role)| attempt(miss, role, limits, reads_through).boxed();
            let attempts: Vec<_> = others.iter().zip(&roles).map(attempt).collect();
            let attempts = stream::iter(attempts).buffered(MAX_CONCURRENT_ATTEMPTS).collect();
            let leaders: Vec<_> = roles
                .iter()
                .filter_map(Role::as_leader)
                .chain(first.and_then(|it| it.leader.as_ref()))
                .collect();
            flight::drive(&leaders, pin!(attempts)).await
        };
        let mut batch = Batch {
            keys: Vec::new(),
            loads: PerKey::new(),
        };
        if let Some((miss, load)) = first {
            self.add(&mut batch, miss, load);
        }
        for ((miss, role), attempt) in others.into_iter().zip(roles).zip(attempts) {
            match attempt {
                Attempt::Found(value) => {
                    self.found.extend(value.map(|it| (miss.key.to_owned(), it)))
                }
                Attempt::Load(protection) => {
                    let load = miss.load_key(role.into_leader(), protection);
                    self.add(&mut batch, miss, load);
                }
                Attempt::Busy => self.missing.push_back(miss),
            }
        }
        batch
    }

    /// The other attempts may have taken long, or the caller may not have been polled.
    fn add(&mut self, batch: &mut Batch<T>, miss: Miss<'a, T>, load: LoadKey<T>) {
        if load.may_start() {
            batch.keys.push(miss.key.to_owned());
            batch.loads.push(load);
        } else {
            self.missing.push_back(miss);
        }
    }
}

impl<T> Role<T> {
    fn into_leader(self) -> Option<FlightLeader<T>> {
        match self {
            Self::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    fn as_leader(&self) -> Option<&FlightLeader<T>> {
        match self {
            Self::Leader(leader) => Some(leader),
            _ => None,
        }
    }
}

fn in_order<T>(keys: &[String], found: impl IntoIterator<Item = (String, T)>) -> Values<T> {
    let mut found: HashMap<_, _> = found.into_iter().collect();
    keys.iter().map(|key| found.remove(key).map(Arc::new)).collect()
}

fn role<T>(miss: &mut Miss<T>, limits: &LookupLimits) -> Role<T> {
    if miss.read.may_reenter() || miss.bypasses_lock() {
        return Role::Unshared;
    }
    // The key's own round reports that the backend has no caches.
    if !miss.entry.supports(Feature::ContentionEvents) {
        return Role::Follower;
    }
    if let Some(flight) = &miss.joined {
        let Some(outcome) = flight.try_outcome() else {
            return Role::Follower;
        };
        match miss.accept(outcome, |_| None::<Infallible>) {
            Some(Next::Value(value)) => return Role::Served(Some(value)),
            Some(Next::Absent) => return Role::Served(None),
            _ => miss.joined = None,
        }
    }
    match miss.join(limits) {
        Participant::Leader(leader) => Role::Leader(leader),
        Participant::Follower(flight) => {
            miss.joined = Some(flight);
            Role::Follower
        }
    }
}

/// With `reads_through`, the call has already waited for as long as it may.
async fn attempt<T>(
    miss: &Miss<'_, T>,
    role: &Role<T>,
    limits: &LookupLimits,
    reads_through: bool,
) -> Attempt<T> {
    let leader = match role {
        Role::Served(value) => return Attempt::Found(value.clone()),
        // A re-entry needs no backend, and must not read past a sibling's write.
        _ if reads_through && !miss.read.is_reentry() => return Attempt::Load(None),
        Role::Unshared if miss.bypasses_lock() => return Attempt::Load(None),
        Role::Follower => return Attempt::Busy,
        Role::Leader(leader) => Some(leader),
        Role::Unshared => None,
    };
    let access = async {
        Ok(match leader {
            Some(leader) => miss.try_access(leader).await,
            None => miss.read_lock().try_lock().await.map(Access::Locked),
        })
    };
    match miss.within(limits, access).await {
        Ok(Waited::Locked(Some(Access::Revalidated(value)))) => Attempt::Found(Some(value)),
        Ok(Waited::Locked(Some(Access::Locked(protection)))) => Attempt::Load(Some(protection)),
        // After a failure, the key's own round waits for it, or reports the error.
        _ => Attempt::Busy,
    }
}
