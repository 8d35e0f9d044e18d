//! Signatures, with the weakest bounds that callers can rely on.
#![allow(dead_code, reason = "these functions only have to compile")]

use std::fmt::{self, Debug, Display};
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::rc::Rc;

use lockwright::{Cache, Cached, KeyedCache, Lock, TupleKey};

use super::*;
use crate::bounds::{Bare, yields_owned};

/// Implements only `Display`, and is neither `Send` nor `Sync`.
struct Key(Rc<Bare>);

impl Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("key")
    }
}

/// A value that is neither `Send` nor `Sync`.
type Local = Rc<Bare>;

fn _traits() {
    implements!([TupleKey<(u8, char)>]: Copy + Debug + Eq + Hash);
    implements!([TupleKey<(String, u64)>]:
        Clone + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static);
    implements!([TupleKey<(Key, &str)>, TupleKey<(u8, Key, &str)>]: Display);
    implements!([TupleKey<(char, u8, Key, &str)>, TupleKey<(Key, Key, Key, Key)>]: Display);
}

/// The field is public, and the type itself has no bounds.
fn _tuple_key(parts: Bare) -> Bare {
    let TupleKey(parts) = TupleKey(parts);
    parts
}

/// `max_idle` needs no bound on the key.
fn _functions<K>() {
    let _: fn(&Cached<Local>) -> Lock = Cached::write;
    let _: fn(Cache<Bare>, Duration) -> Cache<Bare> = Cache::max_idle;
    let _: fn(KeyedCache<K, Bare>, Duration) -> KeyedCache<K, Bare> = KeyedCache::max_idle;
}

/// The future borrows neither the cache nor the key, and is `Send` even if they are not.
fn _invalidations(cache: &Cache<Local>, text: &str, keyed: &KeyedCache<Key, Local>, key: &Key) {
    yields_owned::<Result<(), LockError>>(cache.invalidate_everywhere(text));
    yields_owned::<Result<(), LockError>>(keyed.invalidate_everywhere(key));
}
