//! Looking up several keys with one load.
//!
//! The caller waits for one key at a time, like any lookup and while it holds no other. After each,
//! it adds every other key that it can have without waiting. So it cannot deadlock with a writer of
//! several keys, or with another caller. The keys that were busy get another round.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, TryFutureExt, stream};

use super::access::Access;
use super::core::{Core, Options};
use super::error::LoadError;
use super::flight::{self, FlightLeader, Participant, SharedError};
use super::job::{LoadJob, LoadKey, PerKey, Protection};
use super::miss::{Miss, Next};
use crate::error::LockError;
use crate::locks::validate::{self, MAX_NAMES};

const MAX_CONCURRENT_ATTEMPTS: usize = 1024;

/// A further key's part in a load.
enum Role<T> {
    Leader(FlightLeader<T>),
    /// The caller may be writing the key, so its value is neither shared nor cached.
    Unshared,
    Follower,
}

/// The result of one attempt on a further key.
enum Attempt<T> {
    Value(Arc<T>),
    Load(Option<Protection>),
    Busy,
}

/// The progress of one call.
struct Lookup<'a, T> {
    found: HashMap<String, Arc<T>>,
    /// Sorted by key.
    missing: VecDeque<Miss<'a, T>>,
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
        };
        for key in &keys {
            match self.hit(options, key) {
                Some(value) => drop(lookup.found.insert(key.clone(), value)),
                None => lookup.missing.push_back(Miss::new(self, options, key)),
            }
        }
        lookup.missing.iter().try_for_each(Miss::validate)?;

        while let Some(miss) = lookup.missing.pop_front() {
            self.start_sweeper();
            let first = match miss.resolve(|error: SharedError| error.downcast().ok()).await? {
                Next::Value(value) => {
                    lookup.found.insert(miss.key.to_owned(), value);
                    None
                }
                Next::Failed(error) => return Err(LoadError::Load(error)),
                Next::Load(load) => Some((miss, load)),
            };
            let Batch { keys, loads } = lookup.gather(first).await;
            if keys.is_empty() {
                continue;
            }
            let (job, order) = (LoadJob::new(self.clone(), options, loads), keys.clone());
            let values = job.start(|| load(keys.clone())).map_ok(move |found| {
                let mut found: HashMap<_, _> = found.into_iter().collect();
                order.iter().map(|key| found.remove(key).map(Arc::new)).collect()
            });
            let values = self.run_shared(job, values).await?;
            let loaded = keys.into_iter().zip(values);
            lookup.found.extend(loaded.filter_map(|(key, value)| Some((key, value?))));
        }
        Ok(lookup.found)
    }
}

impl<'a, T: Send + Sync> Lookup<'a, T> {
    /// Returns `first`, and the missing keys that need no waiting.
    async fn gather(&mut self, first: Option<(Miss<'a, T>, LoadKey<T>)>) -> Batch<T> {
        let others = std::mem::take(&mut self.missing);
        let roles: Vec<_> = others.iter().map(role).collect();
        let attempts: Vec<_> = {
            let first = first.as_ref().map(|(_, load)| load);
            let reads_through = first.is_some_and(LoadKey::reads_through);
            let attempt = |(miss, role)| attempt(miss, role, reads_through).boxed();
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
                Attempt::Value(value) => drop(self.found.insert(miss.key.to_owned(), value)),
                Attempt::Load(protection) => {
                    let load =
                        LoadKey::new(miss.entry.name.clone(), role.into_leader(), protection);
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
            Self::Unshared | Self::Follower => None,
        }
    }

    fn as_leader(&self) -> Option<&FlightLeader<T>> {
        match self {
            Self::Leader(leader) => Some(leader),
            Self::Unshared | Self::Follower => None,
        }
    }
}

fn role<T>(miss: &Miss<T>) -> Role<T> {
    if miss.read.may_reenter() {
        return Role::Unshared;
    }
    match miss.join(&miss.patience()) {
        Participant::Leader(leader) => Role::Leader(leader),
        Participant::Follower(_) => Role::Follower,
    }
}

/// With `reads_through`, the call has already waited for as long as it may.
async fn attempt<T>(miss: &Miss<'_, T>, role: &Role<T>, reads_through: bool) -> Attempt<T> {
    // A re-entry needs no backend, and must not read past a sibling's write.
    if reads_through && !miss.read.is_reentry() {
        return Attempt::Load(None);
    }
    let attempt = async {
        let access = match role {
            Role::Leader(leader) => miss.try_access(leader).await,
            Role::Unshared => {
                let guard = miss.read.try_lock().await?;
                guard.map(|guard| Access::Locked(Protection::new(guard, None)))
            }
            Role::Follower => None,
        };
        Ok(match access {
            Some(Access::Revalidated(value)) => Attempt::Value(value),
            Some(Access::Locked(protection)) => Attempt::Load(Some(protection)),
            None => Attempt::Busy,
        })
    };
    // After a failure, the key's own round waits for it, or reports the error.
    let attempt = miss.within(&miss.patience(), attempt).await;
    attempt.ok().flatten().unwrap_or(Attempt::Busy)
}
