//! Seeded property tests for the parsers of URLs and of backend replies. They open no connection.

use std::panic::catch_unwind;
use std::time::Duration;

use fastrand::Rng;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::error::ConnectError;
use crate::protocol::{Event, HANDOFF_LEASE, codec};
use crate::url::{BackendKind, HostPort, Url, clean};

const CASES: u64 = 20_000;
const SECRET: &str = "sesame";
const FRAGMENTS: &[&str] = &[
    "",
    " ",
    "\r\n",
    "\0",
    ":",
    "/",
    "://",
    "?",
    "#",
    "@",
    "&",
    "=",
    ",",
    "%",
    "%ff",
    "[",
    "]",
    "\"",
    "”",
    "é",
    "\u{feff}",
    "-",
    ".",
    "0",
    "1",
    "7",
    "42",
    "255",
    "65536",
    "9999999999",
    SECRET,
];
const URLS: &[&str] = &[
    "redis://user:sesame@host:6379/0?lease=1.5s&protocol=3",
    "\"REDISS://:sesame@[::1]:1?ssl=true\"\r\n",
    "redis-sentinel://:sesame@a,b/0#group",
    "redis+sentinel://a/group?sentinel_password=sesame",
    "redis-cluster://:sesame@a/0?node=b:1",
    "unix://:sesame@/socket",
    "postgres://user:sesame@host/database?lease=1h30m",
];

/// Runs `property` once per seed. It returns whether the parser accepted its input, and enough
/// inputs must be accepted to show that the cases reach past the first check.
fn for_each_seed(property: fn(&mut Rng) -> bool) {
    let first = std::env::var("LOCKWRIGHT_SEED").map_or(0, |seed| seed.parse::<u64>().unwrap());
    let accepted = (first..first + CASES).filter(|&seed| {
        catch_unwind(|| property(&mut Rng::with_seed(seed)))
            .unwrap_or_else(|_| panic!("failed with seed {seed}"))
    });
    assert!(accepted.count() as u64 > CASES / 20);
}

/// Picks a sample and replaces a few short ranges of it.
fn mutate(rng: &mut Rng, samples: &[&str]) -> String {
    let mut text: Vec<char> = rng.choice(samples).unwrap().chars().collect();
    for _ in 0..rng.usize(1..4) {
        let start = rng.usize(..=text.len());
        let end = text.len().min(start + rng.usize(..3));
        text.splice(start..end, rng.choice(FRAGMENTS).unwrap().chars());
    }
    text.into_iter().collect()
}

fn interpret(text: &str) -> Result<(), ConnectError> {
    let mut url = Url::parse(text)?;
    BackendKind::from_scheme(&url.scheme)?;
    url.take_duration("lease")?;
    url.take_option("sentinel_password");
    for host in &url.hosts {
        HostPort::parse(host, 1)?;
    }
    url.reject_unused_options(&[])
}

#[test]
fn url_errors_never_contain_the_password() {
    for_each_seed(|rng| {
        let text = mutate(rng, URLS);
        let result = interpret(&text);
        assert!(
            !format!("{result:?}").contains(SECRET),
            "{text:?}: {result:?}"
        );
        if result.is_ok() {
            // The CLI cleans a URL before the library does.
            assert_eq!(clean(&clean(&text)), clean(&text));
        }
        result.is_ok()
    });
}

#[test]
fn a_password_is_read_exactly_or_the_url_is_rejected() {
    for_each_seed(|rng| {
        let password = mutate(rng, &["long password"]);
        let scheme = rng.choice(["redis", "redis-sentinel", "postgres"]).unwrap();
        let read = |written: &str| {
            let url = Url::parse(&format!("{scheme}://user:{written}@host/0\n")).ok()?;
            assert_eq!(url.hosts, ["host"]);
            assert_eq!(url.password.unwrap()(), password);
            Some(())
        };
        let encoded = utf8_percent_encode(&password, NON_ALPHANUMERIC).to_string();
        read(&encoded).expect("an encoded password is always accepted");
        read(&password.replace('%', "%25")).is_some()
    });
}

#[test]
fn a_malformed_reply_is_a_printable_error() {
    for_each_seed(|rng| {
        // Nearly every change to the keyword would end parsing before the fields.
        let keyword = rng
            .choice([
                "granted",
                "granted 7",
                "queued",
                "limit",
                "size",
                "busy",
                "?",
            ])
            .unwrap();
        let text = format!("{keyword} {}", mutate(rng, &["3", "4000", "1700000000 1"]));
        let result = codec::decode_reply(&text, Duration::ZERO).map_err(crate::LockError::from);
        if let Err(error) = &result {
            assert!(!error.to_string().contains(char::is_control), "{error:?}");
        }
        result.is_ok()
    });
}

#[test]
fn an_event_never_grants_more_than_the_handoff_lease() {
    for_each_seed(|rng| {
        let text = mutate(
            rng,
            &[
                "granted a:1 7 2000 1 a key",
                "wanted a:1 key",
                "gone a:1 key",
            ],
        );
        let event = codec::decode_event(&text, |key| Some(key.to_owned()));
        if let Some(Event::Granted { grant, .. }) = &event {
            assert!(grant.lease <= HANDOFF_LEASE, "{text:?}");
        }
        event.is_some()
    });
}

#[test]
fn times_beyond_the_range_of_system_time_are_listed_as_the_year_9999() {
    let lines = [
        "lock a".to_owned(),
        format!("holds a:1 1 1 {} 30000 owner", u64::MAX),
        format!("waits b:{} 1 1 owner", u64::MAX),
    ];
    let lock = codec::decode_locks(&lines, |key| Some(key.to_owned())).next().unwrap();
    for time in [lock.holders[0].since, lock.waiters[0].since] {
        let time = humantime::format_rfc3339(time).to_string();
        assert_eq!(time, "9999-12-31T23:59:59Z");
    }
}

#[test]
fn a_malformed_lock_does_not_hide_the_next_one() {
    for_each_seed(|rng| {
        let ticket = mutate(
            rng,
            &[
                "holds a:1:2:3 1 4 18446744073709551615 30000 owner",
                "waits a:1:2:3 1 1000000000 an owner",
            ],
        );
        let lines = ["lock a", &ticket, "lock b", "waits b:1 1 4 "].map(str::to_owned);
        let locks: Vec<_> = codec::decode_locks(&lines, |key| Some(key.to_owned())).collect();
        assert_eq!(locks.last().unwrap().name, "b");
        serde_json::to_string(&locks).unwrap();
        locks.len() == 2
    });
}
