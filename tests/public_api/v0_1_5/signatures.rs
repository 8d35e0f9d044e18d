//! Signatures, with the weakest bounds that callers can rely on.
#![allow(dead_code, reason = "these functions only have to compile")]

use std::fmt::{self, Debug, Display};
use std::future::Ready;
use std::io;
use std::rc::Rc;

use lockwright::{Cache, Cached, Config, KeyedCache, LoadError, Lock};

use super::*;
use crate::bounds::{Bare, yields, yields_locally};

/// Implements only `Display`, and is neither `Send` nor `Sync`.
struct Key(Rc<Bare>);

impl Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("key")
    }
}

struct AppError;

impl From<LockError> for AppError {
    fn from(_: LockError) -> Self {
        Self
    }
}

type Keyed = KeyedCache<Key, Bare>;
type Weigher = fn(&str, &Bare) -> u32;

fn _traits() {
    implements!([Keyed]: Clone + Debug + Send + Sync + Unpin + 'static);
    implements!([Connect]: Debug);
    implements!([io::Error]: From<LockError>);
}

fn _functions(config: Config) {
    let _: Option<u32> = config.min_cache_window;
    let _: fn(Connect, u32) -> Connect = Connect::min_cache_window;
    let _: fn(Lock) -> Lock = Lock::fail_fast;

    let _: fn(Cache<Bare>) -> Keyed = Cache::keyed::<Key>;
    let _: fn(Cache<Bare>, u64, Weigher) -> Cache<Bare> = Cache::max_weight;
    let _: fn(Cache<Bare>, Duration) -> Cache<Bare> = Cache::refresh_after;
    let _: fn(&Cache<Bare>) -> u64 = Cache::weighted_size;
    let _: fn(Cached<Bare>, Duration) -> Cached<Bare> = Cached::refresh_after;

    let _: fn(&Keyed, &Key) -> Option<Arc<Bare>> = Keyed::get_if_cached;
    let _: fn(&Keyed, &Key) -> Lock = Keyed::write;
    let _: fn(&Keyed, Vec<Key>) -> Lock = Keyed::write_all;
    let _: fn(&Keyed, &'static [Key]) -> Lock = Keyed::write_all;
    let _: fn(&Keyed, &Key) = Keyed::invalidate;
}

/// These methods need no bound on the key.
fn _without_a_key<K>(cache: &KeyedCache<K, Bare>) {
    type Any<K> = KeyedCache<K, Bare>;
    type Setting<K> = fn(Any<K>, Duration) -> Any<K>;
    let _: [Setting<K>; 4] = [
        Any::lease,
        Any::max_age,
        Any::refresh_after,
        Any::read_through_after,
    ];
    let _: fn(Any<K>, u64, Weigher) -> Any<K> = Any::max_weight;
    let _: fn(&Any<K>) = Any::clear;
    let _: fn(&Any<K>) -> usize = Any::entry_count;
    let _: fn(&Any<K>) -> u64 = Any::weighted_size;
    yields::<Result<(), LockError>>(cache.clear_everywhere());
}

/// The instants of Tokio and of `std` are both accepted.
fn _instants<I: Into<tokio::time::Instant>>() {
    let _: fn(Cache<Bare>, I) -> Cache<Bare> = Cache::loaded_after;
    let _: fn(Cached<Bare>, I) -> Cached<Bare> = Cached::loaded_after;
    let _: fn(Keyed, I) -> Keyed = Keyed::loaded_after;
}

/// A lookup of one key is `Send` even if the key is not.
fn _lookups(
    cache: &Keyed,
    key: &Key,
    shared_load: fn() -> Ready<Result<Bare, Bare>>,
    own_load: Ready<Result<Bare, AppError>>,
) {
    yields::<Result<Arc<Bare>, LoadError<Bare>>>(cache.get_with(key, shared_load));
    yields::<Result<Arc<Bare>, AppError>>(cache.get(key, own_load));
}

fn _batches(cache: &KeyedCache<u64, Bare>, keys: &[u64]) {
    type Found = Result<HashMap<u64, Arc<Bare>>, LoadError<Bare>>;
    let load = |_: Vec<u64>| ready(Ok::<_, Bare>([(1, Bare)]));
    yields::<Found>(cache.get_many_with(keys, load));
    yields::<Found>(cache.get_many_with(keys.to_vec(), load));
}

/// The load of `get` can borrow, and neither it nor its value need be `Send`.
fn _local_load(cache: &KeyedCache<Key, Rc<Bare>>, key: &Key) {
    let load = async { Ok(key.0.clone()) };
    yields_locally::<Result<Arc<Rc<Bare>>, AppError>>(cache.get(key, load));
}
