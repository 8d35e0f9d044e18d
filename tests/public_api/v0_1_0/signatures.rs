//! Compile-time checks of signatures, trait implementations and `#[must_use]`.
#![deny(unfulfilled_lint_expectations)]
#![allow(dead_code, reason = "these functions only have to compile")]

use std::error::Error;
use std::fmt::{Debug, Display};
use std::future::{Ready, ready};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use lockwright::{
    Cache, Cached, Client, Config, Connect, ConnectError, Detached, Election, Fenced, Guard, Held,
    Leader, Lock, LockError, LossReason, WithError,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::bounds::{Bare, yields, yields_locally, yields_owned};

fn _traits() {
    implements!([Cache<Bare>, Election, Held]: Clone + Debug + Send + Sync + Unpin + 'static);
    implements!([Config, Detached, Leader, LossReason, WithError<u8>]:
        Clone + Debug + PartialEq + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static);
    implements!([Config, Detached]: Serialize + DeserializeOwned);
    implements!([Leader]: Serialize);
    implements!([LossReason]: Copy + Display);
    implements!([WithError<Bare>]: Error + Send + Sync + From<LockError>);
    implements!([LockError]: From<WithError<Bare>>);
}

fn _functions() {
    let _: fn(String) -> Config = Config::new;
    let _: fn(&'static str) -> Config = Config::new;
    let _: fn(&Config) -> Connect = Config::connect;
    let _: fn(&Client, String, usize) -> Cache<Bare> = Client::cache::<Bare>;
    let _: fn(&Client, &'static str, usize) -> Cache<Bare> = Client::cache::<Bare>;
    let _: fn(&Client, String) -> Election = Client::election;
    let _: fn(&Client, &'static str) -> Election = Client::election;
    let _: fn(Lock, Duration) -> Lock = Lock::lease;
    let _: fn(Cached<Bare>, Duration) -> Cached<Bare> = Cached::lease;
    let _: fn(Cache<Bare>, Duration) -> Cache<Bare> = Cache::lease;
    let _: fn(&Cache<Bare>, &str) -> Lock = Cache::write;
    let _: fn(Election, Duration) -> Election = Election::lease;

    let _: fn(&Guard) -> Option<LossReason> = Guard::loss_reason;
    let _: fn(&Guard, &str) -> Option<i64> = Guard::token_of;
    let _: fn(&Guard) -> u32 = Guard::permits;
    let _: fn(&Held) -> i64 = Held::token;
    let _: fn(&Held, &str) -> Option<i64> = Held::token_of;
    let _: fn(&Held) -> &str = Held::name;
    let _: fn(&Held) -> bool = Held::is_held;
    let _: fn(&Held) -> Duration = Held::remaining;
    let _: fn(&Held) -> Result<String, LockError> = Held::fence;
    let _: fn(&Held, Duration) -> Result<(), LockError> = Held::keep_for;

    let _: fn(&ConnectError) -> bool = ConnectError::is_retryable;
    let _: fn(&LockError) -> bool = LockError::is_retryable;
    let _: fn(LossReason) -> &'static str = LossReason::as_str;
    let _: fn(&WithError<Bare>) -> bool = WithError::is_retryable;
    let _: fn(WithError<Bare>) -> Option<Bare> = WithError::into_output;
}

fn _fields(config: Config, leader: Leader) {
    let _: String = config.url;
    let _: [Option<Duration>; 2] = [config.lease, config.unavailable_after];
    let _: [Option<String>; 2] = [config.namespace, config.name];
    let _: (Option<u8>, bool) = (config.replicas, config.keep_free);
    let _: (String, i64) = (leader.value, leader.token);
}

fn _client(client: &Client, handle: &Detached, fenced: &Fenced, token: i64) {
    yields::<Result<Guard, LockError>>(client.resume(handle));
    yields::<Result<Duration, LockError>>(client.ping());
    yields::<Result<(), LockError>>(fenced.delete(token));
}

fn _election(election: &Election, value: &str, seen: Option<&Leader>) {
    yields::<Result<Guard, LockError>>(election.campaign(value));
    yields::<Result<Option<Leader>, LockError>>(election.leader());
    yields::<Result<Option<Leader>, LockError>>(election.changed(seen));
}

fn _cache<E: From<LockError> + Send>(cache: &Cache<Bare>, key: &str) {
    yields::<Result<Arc<Bare>, E>>(cache.get::<E>(key, ready(Ok(Bare))));
}

fn _cache_without_bounds<T, E: From<LockError>>(cache: &Cache<T>, load: Ready<Result<T, E>>) {
    yields_locally::<Result<Arc<T>, E>>(cache.get("key", load));
}

fn _lock(lock: &Lock, permits: u32, limit: Duration, work: fn(Held) -> Ready<Bare>) {
    yields::<Result<bool, LockError>>(lock.is_locked());
    yields::<Result<u32, LockError>>(lock.available_permits());
    yields::<Result<(), LockError>>(lock.resize(permits));
    yields_owned::<Result<Bare, WithError<Bare>>>(lock.with::<_, Ready<Bare>>(work));
    yields_owned::<Result<Option<Bare>, WithError<Bare>>>(
        lock.try_with_for::<_, Ready<Bare>>(limit, work),
    );
}

fn _guard(guard: fn() -> Guard, held: &Held, count: u32, time: Duration, value: [Bare; 2]) {
    let [first, second] = value;
    yields::<Result<(), LockError>>(guard().downgrade());
    yields::<Result<(), LockError>>(guard().release_permits(count));
    yields_owned::<Result<Detached, LockError>>(guard().detach(time));
    yields_owned::<Result<Bare, WithError<Bare>>>(
        guard().with::<_, Ready<Bare>>(|_: Held| ready(first)),
    );
    yields_owned::<Result<Bare, WithError<Bare>>>(guard().with_blocking::<Bare>(|_: Held| second));
    yields_owned::<()>(held.lost());
}

/// The work may borrow, may be called only once, and need not be `Send`.
fn _local_work(lock: &Lock, guard: Guard, value: &Rc<u8>) {
    let work = |once: Bare| move |_: Held| ready((once, value));
    yields_locally(lock.with(work(Bare)));
    yields_locally(lock.try_with_for(Duration::ZERO, work(Bare)));
    yields_locally(guard.with(work(Bare)));
}

/// Never called: these stay `#[must_use]`.
fn _must_use(handle: fn() -> Detached, cache: Cache<u8>, cached: Cached<u8>, election: Election) {
    #[expect(unused_must_use)]
    handle();
    #[expect(unused_must_use)]
    cache.lease(Duration::ZERO);
    #[expect(unused_must_use)]
    cached.lease(Duration::ZERO);
    #[expect(unused_must_use)]
    election.lease(Duration::ZERO);
}
