//! Seeded property tests: distinct names are distinct locks, and distinct owners never match.

use std::collections::BTreeSet;

use client_support::clients::wait_until_no_locks;
use client_support::harness::Backend;
use lockwright::{LockError, Owner};

use crate::Result;

/// Separators, escapes and keywords of the storage formats.
const FRAGMENTS: [&str; 31] = [
    "a",
    "A",
    " ",
    "\0",
    "\u{1}",
    "\n",
    "\t",
    "%",
    "%00",
    "%25",
    "%2F",
    "{",
    "}",
    ":",
    "/",
    ".",
    "..",
    "*",
    "\\",
    "'",
    "_",
    "ü",
    "🔒",
    ":queue",
    ":write",
    "/kept",
    "/read",
    "/write",
    "/permits",
    "token",
    "-0123456789abcdef:1",
];

/// Returns each fragment, and random strings that differ from each other by one fragment.
fn similar_strings(seed: u64) -> BTreeSet<String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut strings: BTreeSet<_> = FRAGMENTS.map(String::from).into();
    for fragment in FRAGMENTS {
        strings.insert(format!("a{fragment}"));
        strings.insert(format!("a{fragment}{}", rng.choice(FRAGMENTS).unwrap()));
    }
    strings
}

pub async fn distinct_names_are_distinct_locks(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let mut names = similar_strings(1);
    if backend.is_redisson_cluster() {
        let has_brace = |name: &String| name.contains(['{', '}']);
        for name in names.iter().filter(|name| has_brace(name)) {
            let outcome = one.lock(name).try_lock().await;
            assert!(matches!(outcome, Err(LockError::Refused(_))), "{name:?}");
        }
        names.retain(|name| !has_brace(name));
        names.extend(["{a}b", "b{a}", "{a}{b}", "}{a}"].map(String::from));
    }
    let mut guards = Vec::new();
    // Longer names come first, in case a backend confuses a name with its prefix.
    for name in names.iter().rev() {
        let guard = one.lock(name).try_lock().await?;
        guards.push(guard.unwrap_or_else(|| panic!("{name:?} collides with another name")));
        assert!(other.lock(name).try_lock().await?.is_none(), "{name:?}");
    }
    let listed: BTreeSet<_> = other.inspect("*").await?.into_iter().map(|lock| lock.name).collect();
    assert_eq!(listed, names);
    for guard in guards {
        guard.unlock().await?;
    }
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn distinct_owners_never_match(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    for id in similar_strings(2) {
        let owner = Owner::from(&*id);
        let guard = owner.scope(one.lock("a")).await?;
        assert_eq!(
            other.inspect("a").await?[0].holders[0].owner,
            Some(owner),
            "{id:?}"
        );
        let lookalikes = BTreeSet::from([
            id.chars().take(1).collect(),
            id.trim().to_owned(),
            id.to_uppercase(),
            format!("\u{1}{}", id.replace('\0', "%00")),
            format!("{id}\0"),
        ]);
        for lookalike in lookalikes.iter().filter(|lookalike| **lookalike != id) {
            let attempt = Owner::from(&**lookalike).scope(other.lock("a").try_lock()).await?;
            assert!(
                attempt.is_none(),
                "{lookalike:?} entered the lock of {id:?}"
            );
        }
        guard.unlock().await?;
    }
    Ok(())
}

pub async fn ticket_is_not_an_owner(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    for (name, held, requested) in [
        ("a", one.lock("a"), other.lock("a")),
        ("b", one.rw_lock("b").write(), other.rw_lock("b").write()),
    ] {
        let _guard = held.await?;
        let ticket = other.inspect(name).await?.remove(0).holders.remove(0).ticket;
        for id in [format!("{ticket}:write"), ticket] {
            assert!(Owner::from(id).scope(requested.try_lock()).await?.is_none());
        }
    }
    Ok(())
}
