//! `Cache`, `KeyedCache`, `Cached` and `TupleKey`.

use std::collections::HashMap;

use super::*;

type Keyed = KeyedCache<Key, Bare>;
type Weigher = fn(&str, &Bare) -> u32;
type Load = Ready<Result<Bare, Bare>>;
type BatchLoad = fn(Vec<String>) -> Ready<Result<Vec<(String, Bare)>, Bare>>;

/// A value that is neither `Send` nor `Sync`.
type Local = Rc<Bare>;

fn _traits() {
    implements!([Keyed]: Clone + Debug + Send + Sync + Unpin + 'static);
    implements!([TupleKey<(u8, char)>]: Copy + Debug + Eq + Hash);
    implements!([TupleKey<(String, u64)>]:
        Clone + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static);
    implements!([TupleKey<(Key, &str)>, TupleKey<(u8, Key, &str)>]: Display);
    implements!([TupleKey<(char, u8, Key, &str)>, TupleKey<(Key, Key, Key, Key)>]: Display);
}

fn _functions() {
    type Modifier<T> = fn(T, Duration) -> T;

    let _: fn(&Client, String, usize) -> Cache<Bare> = Client::cache::<Bare>;
    let _: fn(&Client, &'static str, usize) -> Cache<Bare> = Client::cache::<Bare>;
    let _: fn(Cache<Bare>, Duration) -> Cache<Bare> = Cache::lease;
    let _: fn(&Cache<Bare>, &str) -> Lock = Cache::write;
    let _: [Modifier<Cache<Bare>>; 2] = [Cache::max_age, Cache::read_through_after];
    let _: fn(&Cache<Bare>, Vec<String>) -> Lock = Cache::write_all;
    let _: fn(&Cache<Bare>, [&'static str; 2]) -> Lock = Cache::write_all;
    let _: fn(&Cache<Bare>, &str) = Cache::invalidate_locally;
    let _: fn(&Cache<Bare>) = Cache::clear_locally;
    let _: fn(&Cache<Bare>) -> usize = Cache::entry_count;
    let _: fn(&Cache<Bare>, &str) -> Option<Arc<Bare>> = Cache::get_if_cached;
    let _: fn(Cache<Bare>) -> Keyed = Cache::keyed::<Key>;
    let _: fn(Cache<Bare>, u64, Weigher) -> Cache<Bare> = Cache::max_weight;
    let _: fn(Cache<Bare>, Duration) -> Cache<Bare> = Cache::refresh_after;
    let _: fn(&Cache<Bare>) -> u64 = Cache::weighted_size;

    let _: fn(&RwLock) -> Cached<Bare> = RwLock::cached::<Bare>;
    let _: fn(Cached<Bare>, Duration) -> Cached<Bare> = Cached::lease;
    let _: [Modifier<Cached<Bare>>; 2] = [Cached::max_age, Cached::read_through_after];
    let _: fn(&Cached<Bare>) = Cached::invalidate_locally;
    let _: fn(Cached<Bare>, Duration) -> Cached<Bare> = Cached::refresh_after;

    let _: fn(&Keyed, &Key) -> Option<Arc<Bare>> = Keyed::get_if_cached;
    let _: fn(&Keyed, &Key) -> Lock = Keyed::write;
    let _: fn(&Keyed, Vec<Key>) -> Lock = Keyed::write_all;
    let _: fn(&Keyed, &'static [Key]) -> Lock = Keyed::write_all;
    let _: fn(&Keyed, &Key) = Keyed::invalidate_locally;
}

/// `max_idle` needs no bound on the key.
fn _write_and_max_idle<K>() {
    let _: fn(&Cached<Local>) -> Lock = Cached::write;
    let _: fn(Cache<Bare>, Duration) -> Cache<Bare> = Cache::max_idle;
    let _: fn(KeyedCache<K, Bare>, Duration) -> KeyedCache<K, Bare> = KeyedCache::max_idle;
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
    let _: fn(&Any<K>) = Any::clear_locally;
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

/// The field is public, and the type itself has no bounds.
fn _tuple_key(parts: Bare) -> Bare {
    let TupleKey(parts) = TupleKey(parts);
    parts
}

fn _own_load<E: From<LockError> + Send>(cache: &Cache<Bare>, key: &str) {
    yields::<Result<Arc<Bare>, E>>(cache.get::<E>(key, ready(Ok(Bare))));
}

fn _own_load_without_bounds<T, E: From<LockError>>(cache: &Cache<T>, load: Ready<Result<T, E>>) {
    yields_locally::<Result<Arc<T>, E>>(cache.get("key", load));
}

fn _shared_loads(cache: &Cache<Bare>, cached: &Cached<Bare>, key: &str, load: fn() -> Load) {
    yields::<Result<Arc<Bare>, LoadError<Bare>>>(cache.get_with::<Bare, Load>(key, load));
    yields::<Result<Arc<Bare>, LoadError<Bare>>>(cached.get_with::<Bare, Load>(load));
}

/// A lookup of one key is `Send` even if the key is not.
fn _keyed_lookups(
    cache: &Keyed,
    key: &Key,
    shared_load: fn() -> Ready<Result<Bare, Bare>>,
    own_load: Ready<Result<Bare, AppError>>,
) {
    yields::<Result<Arc<Bare>, LoadError<Bare>>>(cache.get_with(key, shared_load));
    yields::<Result<Arc<Bare>, AppError>>(cache.get(key, own_load));
}

fn _batches(cache: &Cache<Bare>, load: BatchLoad) {
    type Found = Result<HashMap<String, Arc<Bare>>, LoadError<Bare>>;
    drop(send::<Found>(cache.get_many_with(["a"], load)));
    drop(send::<Found>(
        cache.get_many_with(vec![String::new()], load),
    ));
    drop(send::<Result<(), LockError>>(cache.clear_everywhere()));
}

fn _keyed_batches(cache: &KeyedCache<u64, Bare>, keys: &[u64]) {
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

/// Only the future is spawned, so the function that creates it may borrow and need not be `Send`.
fn _local_functions(cache: &Cache<Bare>, cached: &Cached<Bare>, value: &Rc<u8>) {
    yields_locally(cache.get_with("key", local_function(value, Ok::<_, Bare>(Bare))));
    yields_locally(cached.get_with(local_function(value, Ok::<_, Bare>(Bare))));
}

/// The future borrows neither the cache nor the key, and is `Send` even if they are not.
fn _invalidations(cache: &Cache<Local>, text: &str, keyed: &KeyedCache<Key, Local>, key: &Key) {
    yields_owned::<Result<(), LockError>>(cache.invalidate_everywhere(text));
    yields_owned::<Result<(), LockError>>(keyed.invalidate_everywhere(key));
}

/// Never called: these stay `#[must_use]`.
fn _must_use(cache: fn() -> Cache<u8>, cached: fn() -> Cached<u8>) {
    #[expect(unused_must_use)]
    cache().lease(Duration::ZERO);
    #[expect(unused_must_use)]
    cache().max_age(Duration::ZERO);
    #[expect(unused_must_use)]
    cache().read_through_after(Duration::ZERO);

    #[expect(unused_must_use)]
    cached().lease(Duration::ZERO);
    #[expect(unused_must_use)]
    cached().max_age(Duration::ZERO);
    #[expect(unused_must_use)]
    cached().read_through_after(Duration::ZERO);
}
