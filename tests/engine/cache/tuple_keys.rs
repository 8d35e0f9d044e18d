//! Keys of several parts.

use std::collections::HashMap;
use std::iter::repeat_with;

use lockwright::TupleKey;

/// Processes of different releases share these texts, so they must never change.
#[test]
fn text_is_a_stored_format() {
    assert_eq!(TupleKey(("shop", 7)).to_string(), "shop:7");
    assert_eq!(TupleKey(("a:b", "c")).to_string(), r"a\:b:c");
    assert_eq!(TupleKey((r"a\", r"\:", -1)).to_string(), r"a\\:\\\::-1");
    assert_eq!(TupleKey(("", "", "", "")).to_string(), ":::");
    assert_eq!(
        TupleKey(("é", ':', "{ /}", "\n")).to_string(),
        "é:\\::{ /}:\n"
    );
    assert_eq!(TupleKey((TupleKey((1, 2)), 3)).to_string(), r"1\:2:3");
}

#[test]
fn distinct_parts_have_distinct_texts() {
    let seed = std::env::var("LOCKWRIGHT_SEED").map_or(0, |seed| seed.parse().unwrap());
    println!("LOCKWRIGHT_SEED={seed}");
    fastrand::seed(seed);
    let character = || fastrand::choice([':', '\\', 'a', 'é']).unwrap();
    let part = || String::from_iter(repeat_with(character).take(fastrand::usize(..4)));
    let mut seen = HashMap::new();
    for _ in 0..20_000 {
        let parts = Vec::from_iter(repeat_with(part).take(fastrand::usize(2..=4)));
        let text = match &parts[..] {
            [a, b] => TupleKey((a, b)).to_string(),
            [a, b, c] => TupleKey((a, b, c)).to_string(),
            [a, b, c, d] => TupleKey((a, b, c, d)).to_string(),
            _ => unreachable!(),
        };
        assert_eq!(*seen.entry(text).or_insert_with(|| parts.clone()), parts);
    }
    assert!(seen.len() > 10_000, "only {} keys", seen.len());
}
