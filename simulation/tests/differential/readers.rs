//! The summary of readers must save the scan of the hash, and change nothing else.

use fastrand::Rng;
use simulation::server::Server;
use simulation::{ALL_PERMITS, LOCK_SCRIPT, START_TIME_US, mutate_script, seeds};

use crate::workload::{Call, canonical};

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
        keys: vec!["ns:{a}".to_owned(), "ns:{a}:queue".to_owned()],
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

/// Runs random calls, most of them reads, on `script` and on the script without summaries.
fn compare_with_scanning(seed: u64, script: &str) {
    const RECENT_TICKETS: usize = 40;
    const OPERATIONS: [&str; 6] = ["acquire", "try", "renew", "release", "free", "end"];
    println!("LOCKWRIGHT_SEED={seed}");
    let (mut rng, scanning) = (Rng::with_seed(seed), always_scanning());
    let (mut server, mut reference) = (Server::default(), Server::default());
    let (mut now_us, mut newest, mut summarized_calls) = (START_TIME_US, 0, 0);
    for _ in 0..3000 {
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
        let permits = if number % 70 == 69 { ALL_PERMITS } else { 1 };
        let call = Call {
            now_us,
            ..call(operation, number, permits)
        };
        let reply = call.run(&mut server, script);
        assert_eq!(
            reply,
            call.run(&mut reference, &scanning),
            "the replies differ: {call:?}"
        );
        let messages = [&server, &reference].map(|it| canonical(&it.db.published));
        assert_eq!(messages[0], messages[1], "the messages differ: {call:?}");
        let mut keys = server.db.keys.clone();
        for entry in keys.values_mut() {
            summarized_calls +=
                entry.fields.extract_if(.., |(field, _)| field == "readers:0").count();
        }
        assert_eq!(keys, reference.db.keys, "the keys differ: {call:?}");
    }
    assert!(
        summarized_calls > 1000,
        "only {summarized_calls} calls left a summary"
    );
}

#[test]
fn summary_changes_no_reply_message_or_hold() {
    for seed in seeds(5) {
        compare_with_scanning(seed, LOCK_SCRIPT);
    }
}

#[test]
#[should_panic(expected = "differ")]
fn detects_a_summary_that_outlives_a_lease() {
    let script = mutate_script(" and first_expiry > lock.now_ms", "");
    for seed in 0..5 {
        compare_with_scanning(seed, &script);
    }
}
