//! The summary of readers must save the scan of the hash, and change nothing but the time at which
//! expired holds are removed.

use std::collections::BTreeMap;

use fastrand::Rng;
use simulation::database::{Database, Entry, Message};
use simulation::server::Server;
use simulation::{ALL_PERMITS, LOCK_SCRIPT, START_TIME_US, mutate_script, seeds};

use crate::workload::{Call, canonical};

pub const HASH: &str = "ns:{a}";
pub const QUEUE: &str = "ns:{a}:queue";
const SUMMARY: &str = "readers:0";

/// Returns the lock script without summaries.
fn always_scanning() -> String {
    mutate_script("MIN_SUMMARIZED = 8", "MIN_SUMMARIZED = math.huge")
}

fn call(operation: &str, number: usize, permits: i64) -> Call {
    let (ticket, terms) = (
        format!("a:{number}"),
        format!("{permits} {ALL_PERMITS} 30000 "),
    );
    Call {
        now_us: START_TIME_US,
        is_full: false,
        absent: None,
        keys: vec![HASH.to_owned(), QUEUE.to_owned()],
        argv: [operation, &ticket, &terms, "0"].map(str::to_owned).into(),
    }
}

/// Returns the commands with which a reader joins `readers` others, leaves, queues behind a writer,
/// and leaves while that writer waits. Also checks that the last departure hands the lock off.
fn commands_beside(readers: usize, script: &str) -> [Vec<String>; 4] {
    let mut server = Server::default();
    let mut run = |call: Call, expected: &str| -> Vec<String> {
        let reply = call.run(&mut server, script).concat();
        assert!(reply.starts_with(expected), "{call:?}: {reply}");
        let commands = server.db.commands.iter();
        commands.map(|command| command[0].clone()).collect()
    };
    for number in 0..readers {
        run(call("acquire", number, 1), "granted");
    }
    let join = run(call("acquire", readers, 1), "granted");
    let leave = run(call("free", readers, 1), "done");
    run(call("acquire", readers + 1, ALL_PERMITS), "queued 0");
    run(call("acquire", readers + 2, 1), "queued 1");
    let queue = run(call("acquire", readers + 3, 1), "queued 2");
    let yield_to_writer = run(call("free", 0, 1), "done");

    for number in 1..readers {
        let has_handed_off = run(call("release", number, 1), "done").contains(&"LPOP".to_owned());
        assert_eq!(has_handed_off, number == readers - 1);
    }
    [join, leave, queue, yield_to_writer]
}

#[test]
fn work_does_not_depend_on_the_number_of_readers() {
    // No other command of the script takes longer on a larger hash.
    let scans = |commands: &[Vec<String>]| {
        commands.concat().iter().filter(|name| *name == "HGETALL").count()
    };
    let many = commands_beside(1000, LOCK_SCRIPT);
    assert_eq!(many, commands_beside(10, LOCK_SCRIPT));
    assert_eq!(scans(&many), 0, "{many:?}");
    assert_eq!(scans(&commands_beside(10, &always_scanning())), 4);
}

#[test]
fn summary_enforces_the_limit_on_holders() {
    let script = mutate_script("MAX_HOLDERS = 10000", "MAX_HOLDERS = 20");
    let mut server = Server::default();
    let mut reply =
        |operation, number| call(operation, number, 1).run(&mut server, &script).concat();
    for number in 0..20 {
        assert!(reply("acquire", number).starts_with("granted"));
    }
    assert_eq!(reply("acquire", 20), "full 20");
    assert_eq!(reply("release", 0), "done");
    assert!(reply("acquire", 20).starts_with("granted"));
}

/// Returns random calls of two clients on one lock, most of them reads.
fn mostly_reads(seed: u64) -> impl Iterator<Item = Call> {
    const RECENT_TICKETS: usize = 40;
    const OPERATIONS: [&str; 6] = ["acquire", "try", "renew", "release", "free", "end"];
    let mut rng = Rng::with_seed(seed);
    let (mut now_us, mut newest) = (START_TIME_US, 0);
    (0..3000).map(move |_| {
        now_us += [1000, 200_000, 4_000_000]
            [usize::from(rng.u8(..3) == 0) + usize::from(rng.u8(..20) == 0)];
        let is_new = rng.u8(..3) == 0;
        newest += usize::from(is_new);
        let (operation, number) = match is_new {
            true => ("acquire", newest),
            false => (
                OPERATIONS[rng.usize(..OPERATIONS.len())],
                newest.saturating_sub(rng.usize(..RECENT_TICKETS)),
            ),
        };
        let permits = if number % 35 == 34 { ALL_PERMITS } else { 1 };
        let mut call = call(operation, number, permits);
        if number % 5 == 4 {
            call.argv[1] = format!("b:{number}");
        }
        Call { now_us, ..call }
    })
}

/// The effects of a call, other than on the summary.
#[derive(Debug, PartialEq)]
struct Outcome {
    reply: Vec<String>,
    messages: Vec<Message>,
    keys: BTreeMap<String, Entry>,
}

impl Outcome {
    fn of(call: &Call, server: &mut Server, script: &str) -> Self {
        let reply = call.run(server, script);
        let mut keys = server.db.keys.clone();
        for entry in keys.values_mut() {
            entry.fields.retain(|(field, _)| field != SUMMARY);
        }
        let messages = canonical(&server.db.published);
        Self {
            reply,
            messages,
            keys,
        }
    }
}

fn head(db: &Database) -> Option<&str> {
    db.keys.get(QUEUE)?.items[0].split(' ').next()
}

fn field<'a>(db: &'a Database, name: &str) -> Option<&'a str> {
    let mut fields = db.keys.get(HASH)?.fields.iter();
    fields.find_map(|(field, value)| (field == name).then_some(&**value))
}

/// A scan starts no liveness lease while that of an evicted head remains. The summary does.
fn forget_evicted_heads(db: &mut Database) {
    let head = head(db).unwrap_or_default().to_owned();
    for entry in db.keys.values_mut() {
        entry.fields.retain(|(field, value)| {
            value.split(' ').nth(1) != Some("0") || field == SUMMARY || *field == head
        });
    }
}

/// Returns whether an expired field could keep somebody waiting, or be revived, if `call` left it.
fn must_sweep(db: &Database, call: &Call) -> bool {
    let has_expired = |ticket| {
        let expiry = field(db, ticket).and_then(|it| it.split(' ').next()?.parse::<i64>().ok());
        expiry.is_some_and(|it| it <= call.now_us / 1000)
    };
    let ticket = &*call.argv[1];
    let is_in_the_way = match &*call.argv[0] {
        "acquire" | "try" if !call.argv[2].starts_with("1 ") => true,
        "acquire" | "try" => field(db, ticket).is_none() && head(db).is_some_and(has_expired),
        _ => head(db).is_some_and(|head| head == ticket || field(db, ticket).is_some()),
    };
    is_in_the_way || has_expired(ticket)
}

/// Runs each random call on one of `scripts`, and from the same state on the script without
/// summaries. Unless the call must sweep, it may instead act as if no lease had ended.
pub fn compare_with_scanning(seed: u64, scripts: &[&str]) {
    println!("LOCKWRIGHT_SEED={seed}");
    let scanning = always_scanning();
    let never_sweeping = scanning.replace("elseif hold.expires_at <= lock.now_ms", "elseif false");
    let (mut server, mut reference) = (Server::default(), Server::default());
    let (mut summarized_calls, mut postponed_sweeps) = (0, 0);
    for (call, script) in mostly_reads(seed).zip(scripts.iter().cycle()) {
        forget_evicted_heads(&mut server.db);
        let before = server.db.clone();
        let mut outcome_of = |script| {
            reference.db = before.clone();
            for entry in reference.db.keys.values_mut() {
                entry.fields.retain(|(field, _)| field != SUMMARY);
            }
            Outcome::of(&call, &mut reference, script)
        };
        let outcome = Outcome::of(&call, &mut server, script);
        let mut expected = outcome_of(&scanning);
        if outcome != expected && !must_sweep(&before, &call) {
            expected = outcome_of(&never_sweeping);
            postponed_sweeps += 1;
        }
        assert_eq!(outcome, expected, "the outcomes differ: {call:?}");
        summarized_calls += usize::from(field(&server.db, SUMMARY).is_some());
    }
    assert!(
        summarized_calls > 1000 && postponed_sweeps > 20,
        "only {summarized_calls} calls left a summary, and {postponed_sweeps} an expired hold"
    );
}

#[test]
fn summary_only_postpones_sweeps_that_nobody_waits_for() {
    for seed in seeds(5) {
        compare_with_scanning(seed, &[LOCK_SCRIPT]);
    }
}

fn compare_mutated(original: &str, replacement: &str) {
    let script = mutate_script(original, replacement);
    for seed in 0..5 {
        compare_with_scanning(seed, &[&script]);
    }
}

#[test]
#[should_panic(expected = "differ")]
fn detects_a_release_that_leaves_expired_holds_before_a_writer() {
    compare_mutated("summary.is_overdue and has_waiters(lock)", "false");
}

#[test]
#[should_panic(expected = "differ")]
fn detects_readers_that_wait_for_a_crashed_writer() {
    compare_mutated("liveness.expires_at <= lock.now_ms", "false");
}

#[test]
fn readers_granted_together_are_not_contended() {
    let (write, read) = ("1000000000 1000000000 8000 ", "1 1000000000 8000 ");
    let mut server = Server::default();
    server.db.subscriptions.insert("wake:a".to_owned());
    for argv in [
        ["acquire", "a:1", write, "0"],
        ["acquire", "a:2", read, "0"],
        ["acquire", "a:3", read, "0"],
        ["release", "a:1", write, "0"],
    ] {
        server.eval(LOCK_SCRIPT, &["{K}", "{K}:queue"], &argv).unwrap();
    }
    let messages = server.db.published.iter();
    let flags: Vec<_> = messages.filter_map(|it| it.payload.split(' ').nth(4)).collect();
    assert_eq!(flags, ["0", "0"]);
}
