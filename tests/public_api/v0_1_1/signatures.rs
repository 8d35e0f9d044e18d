//! Compile-time checks of signatures, trait implementations and `#[must_use]`.
#![deny(unfulfilled_lint_expectations)]
#![allow(dead_code, reason = "these functions only have to compile")]

use std::error::Error;
use std::fmt::{self, Debug, Display};
use std::future::{Ready, ready};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lockwright::{
    Cache, Cached, CallPath, Client, Config, Connect, ConnectError, Credentials, Faults, Guard,
    Held, LoadError, Lock, LockError, LockInfo, LossReason, TicketInfo,
};

use crate::bounds::{Bare, yields, yields_locally, yields_owned};

/// An application's error, with no other trait than the one that `call` needs.
struct AppError;

impl From<LockError> for AppError {
    fn from(_: LockError) -> Self {
        Self
    }
}

/// An error that is neither `Send` nor `'static`.
struct LocalError<'a>(Option<&'a Rc<u8>>);

impl From<LockError> for LocalError<'_> {
    fn from(_: LockError) -> Self {
        Self(None)
    }
}

/// A provider's error, which has only `Display`.
struct Message(Rc<str>);

impl Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.0)
    }
}

type Work = fn(Held) -> Ready<Result<Bare, AppError>>;
type Load = Ready<Result<Bare, Bare>>;

fn _traits() {
    implements!([CallPath, Credentials, Faults]: Clone + Debug + Send + Sync + Unpin + 'static);
    implements!([Credentials, LoadError<Bare>]: UnwindSafe + RefUnwindSafe);
    implements!([LoadError<Bare>]: Clone + From<LockError> + Send + Sync + Unpin + 'static);
    // `String` does not implement `Error`.
    implements!([LoadError<String>]: Debug + Display + Error + PartialEq + Eq);
}

fn _functions() {
    let _: fn(Connect) -> Result<Client, ConnectError> = Connect::lazy;
    let _: fn(String) -> Credentials = Credentials::new;
    let _: fn(&'static str) -> Credentials = Credentials::new;
    let _: fn(Credentials, String) -> Credentials = Credentials::user;
    let _: fn(Credentials, &'static str) -> Credentials = Credentials::user;
    let _: fn(Credentials, Duration) -> Credentials = Credentials::expires_in;

    let _: fn(&Client) -> Result<Faults, LockError> = Client::faults;
    let _: [fn(&Faults); 2] = [Faults::start_outage, Faults::end_outage];
    let _: fn(&Faults, &str) -> bool = Faults::lose_lock;

    let _: fn(Lock) -> Lock = Lock::fair;
    let _: fn(Lock, String) -> Lock = Lock::label;
    let _: fn(Lock, &'static str) -> Lock = Lock::label;
    let _: fn(Lock, Duration) -> Lock = Lock::timeout;
    let _: fn(Vec<Lock>) -> Lock = Lock::all;
    let _: fn([Lock; 2]) -> Lock = Lock::all;
    let _: fn(&Lock) -> bool = Lock::is_held_by_caller;
    let _: fn() -> CallPath = CallPath::current;

    type Modifier<T> = fn(T, Duration) -> T;
    let _: [Modifier<Cache<Bare>>; 2] = [Cache::max_age, Cache::read_through_after];
    let _: [Modifier<Cached<Bare>>; 2] = [Cached::max_age, Cached::read_through_after];
    let _: fn(&Cache<Bare>, Vec<String>) -> Lock = Cache::write_all;
    let _: fn(&Cache<Bare>, [&'static str; 2]) -> Lock = Cache::write_all;
    let _: fn(&Cache<Bare>, &str) = Cache::invalidate;
    let _: fn(&Cache<Bare>) = Cache::clear;
    let _: fn(&Cache<Bare>) -> usize = Cache::entry_count;
    let _: fn(&Cached<Bare>) = Cached::invalidate;
}

#[cfg(feature = "fred")]
const _: fn(&fred::types::config::Config) -> Connect = Connect::from_fred;

#[cfg(feature = "redis")]
const _: fn(&redis::ConnectionInfo) -> Connect = Connect::from_redis;

#[cfg(any(feature = "tls", feature = "tls-aws-lc-rs"))]
fn _tls() {
    use tokio_rustls::rustls::ClientConfig;
    let _: fn(Connect, ClientConfig) -> Connect = Connect::tls_config;
    let _: fn(Connect, Arc<ClientConfig>) -> Connect = Connect::tls_config;
}

fn _credentials(connect: Connect) -> Connect {
    connect.credentials::<_, Message>(|| async { Ok(Credentials::new("secret")) })
}

fn _fields(config: Config, lock: LockInfo, ticket: TicketInfo) {
    let _: [Option<String>; 2] = [config.password, ticket.label];
    let _: bool = lock.is_paused;
}

fn _variants(error: LockError, load_error: LoadError<Bare>) {
    match error {
        LockError::TimedOut { lock, .. } => drop::<String>(lock),
        LockError::Interrupted { lock, reason, .. } => drop::<(String, LossReason)>((lock, reason)),
        _ => {}
    }
    // Applications match this enum without a wildcard, so it cannot gain a variant.
    match load_error {
        LoadError::Load(error) => drop::<Arc<Bare>>(error),
        LoadError::Lock(error) => drop::<LockError>(error),
    }
}

fn _lock(lock: &Lock, slot: SystemTime, work: Work) {
    yields::<Result<u32, LockError>>(lock.size());
    yields_owned::<Result<Bare, AppError>>(lock.call::<Work, _, Bare, AppError>(work));
    yields_owned::<Result<Bare, AppError>>(
        lock.call_to_completion::<Work, _, Bare, AppError>(work),
    );
    yields_owned::<Result<Option<Bare>, AppError>>(
        lock.call_once::<Work, _, Bare, AppError>(slot, work),
    );
}

/// The work may borrow, may be called only once, and need not be `Send`.
fn _local_work<'a>(lock: &Lock, slot: SystemTime, value: &'a Rc<u8>) {
    let work = |once: Bare| move |_: Held| ready(Ok::<_, LocalError>((once, value)));
    yields_locally(lock.call(work(Bare)));
    yields_locally(lock.call_once(slot, work(Bare)));
    let once = Bare;
    let _ = lock.blocking_call::<(Bare, &'a Rc<u8>), LocalError>(move |_| Ok((once, value)));
}

/// Only the future is spawned, so the function that creates it may borrow and need not be `Send`.
fn _local_functions(lock: &Lock, cache: &Cache<Bare>, cached: &Cached<Bare>, value: &Rc<u8>) {
    fn function<T>(local: &Rc<u8>, output: T) -> impl FnOnce() -> Ready<T> {
        move || {
            drop(local.clone());
            ready(output)
        }
    }
    let write = function(value, Ok::<_, AppError>(Bare));
    yields_locally(lock.call_to_completion(|_: Held| write()));
    yields_locally(cache.get_with("key", function(value, Ok::<_, Bare>(Bare))));
    yields_locally(cached.get_with(function(value, Ok::<_, Bare>(Bare))));
}

fn _caches(cache: &Cache<Bare>, cached: &Cached<Bare>, key: &str, load: fn() -> Load) {
    yields::<Result<Arc<Bare>, LoadError<Bare>>>(cache.get_with::<Bare, Load>(key, load));
    yields::<Result<Arc<Bare>, LoadError<Bare>>>(cached.get_with::<Bare, Load>(load));
}

fn _call_path(path: fn() -> CallPath, lock: Lock, value: &Rc<u8>) {
    yields_owned::<Result<Guard, LockError>>(path().scope::<Lock>(lock));
    yields_locally::<&Rc<u8>>(path().scope(ready(value)));
}

/// Never called: these stay `#[must_use]`.
fn _must_use(cache: fn() -> Cache<u8>, cached: fn() -> Cached<u8>, secret: fn() -> Credentials) {
    #[expect(unused_must_use)]
    cache().max_age(Duration::ZERO);
    #[expect(unused_must_use)]
    cache().read_through_after(Duration::ZERO);
    #[expect(unused_must_use)]
    cached().max_age(Duration::ZERO);
    #[expect(unused_must_use)]
    cached().read_through_after(Duration::ZERO);
    #[expect(unused_must_use)]
    secret().user("");
    #[expect(unused_must_use)]
    secret().expires_in(Duration::ZERO);
}
