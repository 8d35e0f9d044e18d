//! A batch must have the same effect as its requests would have in separate calls.

use fastrand::Rng;
use simulation::database::Message;
use simulation::server::Server;
use simulation::{LOCK_SCRIPT, mutate_script, seeds};

use crate::workload::{self, Call, canonical};

/// Returns calls that can be batched, alternating at random between two locks at a time.
pub fn requests(seed: u64) -> Vec<Call> {
    let mut rng = Rng::with_seed(seed);
    let mut calls = workload::with_receipts(seed);
    calls.retain(|call| call.argv[0] != "all");
    for call in &mut calls {
        // At maxmemory, a batch may admit a request that would fail alone.
        call.is_full = false;
        if rng.u8(..4) == 0 {
            for key in &mut call.keys {
                *key = key.replace('{', "{other-");
            }
        }
    }
    calls
}

pub fn combine(calls: &[Call]) -> Call {
    let mut batch = calls[0].clone();
    for (previous, call) in calls.iter().zip(&calls[1..]) {
        batch.keys.extend_from_slice(&call.keys);
        if previous.argv[0] == call.argv[0] && previous.argv[2..4] == call.argv[2..4] {
            batch.argv.push(call.argv[1].clone());
            batch.argv.extend_from_slice(&call.argv[4..]);
        } else {
            batch.argv.push(String::new());
            batch.argv.extend_from_slice(&call.argv);
        }
    }
    batch.keys.sort_by_key(|key| key.contains(":done:"));
    batch
}

fn by_lock(mut messages: Vec<Message>) -> Vec<Message> {
    messages.sort_by_key(|message| message.payload.rsplit(' ').next().map(str::to_owned));
    canonical(&messages)
}

pub fn compare(seed: u64, mut calls: &mut [Call], batch_script: &str, reference_script: &str) {
    println!("LOCKWRIGHT_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let (mut batched, mut reference) = (Server::default(), Server::default());
    batched.db.has_integer_time = seed % 2 == 1;
    while !calls.is_empty() {
        let max_length = [4, 4, 12, 80][rng.usize(..4)];
        let length = rng.usize(1..=max_length).min(calls.len());
        let requests = calls.split_off_mut(..length).unwrap();
        let batch = combine(requests);
        let (mut replies, mut messages) = (Vec::new(), Vec::new());
        for request in requests {
            request.now_us = batch.now_us;
            request.absent = batch.absent;
            replies.extend(request.run(&mut reference, reference_script));
            messages.append(&mut reference.db.published);
        }
        assert_eq!(
            batch.run(&mut batched, batch_script),
            replies,
            "the replies differ: {batch:?}"
        );
        assert_eq!(
            by_lock(batched.db.published.clone()),
            by_lock(messages),
            "the messages differ: {batch:?}"
        );
        assert_eq!(
            batched.db.keys, reference.db.keys,
            "the keys differ: {batch:?}"
        );
    }
}

/// Returns the lock script without its fast path.
fn general_rules() -> String {
    mutate_script("if pcall(for_each", "if false and pcall(for_each")
        .replace("if not is_batch then", "if false then")
}

#[test]
fn general_rules_have_no_fast_path() {
    let (mut server, general) = (Server::default(), general_rules());
    let call = lone("acquire", 0, "1000000000 1000000000 8000 ");
    call.run(&mut server, &general);
    assert!(server.db.commands.iter().any(|command| command[0] == "LINDEX"));
}

fn lone(operation: &str, number: usize, terms: &str) -> Call {
    Call {
        now_us: simulation::START_TIME_US,
        is_full: false,
        absent: None,
        keys: vec![format!("ns:{{{number}}}"), format!("ns:{{{number}}}:queue")],
        argv: [operation, &format!("a:{number}"), terms, "0"].map(str::to_owned).into(),
    }
}

#[test]
fn group_of_new_names_shares_its_reads() {
    let mut server = Server::default();
    for (operation, commands) in [("acquire", 2 + 2 * 64), ("free", 1 + 64)] {
        let call = |number| lone(operation, number, "1000000000 1000000000 8000 ");
        combine(&Vec::from_iter((0..64).map(call))).run(&mut server, LOCK_SCRIPT);
        assert_eq!(server.db.commands.len(), commands, "{operation}");
    }
}

#[test]
fn group_with_a_repeated_new_name_has_one_holder() {
    let mut calls = [0, 1, 2, 3].map(|number| lone("try", number, "1000000000 1000000000 8000 "));
    calls[3].keys = calls[1].keys.clone();
    let replies = combine(&calls).run(&mut Server::default(), LOCK_SCRIPT);
    assert!(replies[1].starts_with("granted"), "{replies:?}");
    assert_eq!(replies[3], "busy");
}

#[test]
fn batch_matches_separate_calls_of_the_general_rules() {
    for seed in seeds(10) {
        compare(seed, &mut requests(seed), LOCK_SCRIPT, &general_rules());
    }
}

#[test]
fn batch_matches_separate_calls_with_transfers_and_resizes() {
    for seed in seeds(10) {
        let mut calls = requests(seed);
        workload::add_transfers_and_resizes(seed, &mut calls);
        compare(seed, &mut calls, LOCK_SCRIPT, LOCK_SCRIPT);
    }
}

#[test]
fn fast_paths_respect_grace_periods_rejoins_and_pauses() {
    for seed in seeds(5) {
        let mut rng = Rng::with_seed(seed);
        let mut calls = requests(seed);
        for (index, Call { argv, .. }) in calls.iter_mut().enumerate() {
            for argument in argv.iter_mut() {
                *argument = argument.replace(':', ":0");
            }
            if argv[0] == "acquire" && rng.bool() {
                argv[0] = ["rejoin", "rejoin_wait"][rng.usize(..2)].to_owned();
            }
            if argv[0] == "enter" && argv[2].split(' ').nth(1) == Some("3") {
                argv[0] = "resize".to_owned();
                argv[1] = format!("a:{index}");
                argv[2] = format!("{} 3 0 ", rng.u8(..4));
            }
        }
        compare(seed, &mut calls, LOCK_SCRIPT, &general_rules());
    }
}

#[test]
fn fast_path_matches_the_general_rules_in_lone_calls() {
    let general = general_rules();
    for seed in seeds(5) {
        println!("LOCKWRIGHT_SEED={seed}");
        let (mut server, mut reference) = (Server::default(), Server::default());
        for call in workload::with_receipts(seed) {
            let reply = call.run(&mut server, LOCK_SCRIPT);
            assert_eq!(reply, call.run(&mut reference, &general), "{call:?}");
            let messages = canonical(&server.db.published);
            assert_eq!(messages, canonical(&reference.db.published), "{call:?}");
            assert_eq!(server.db.keys, reference.db.keys, "{call:?}");
        }
    }
}

#[test]
#[should_panic(expected = "differ")]
fn detects_a_fast_path_that_overtakes_a_deferred_request() {
    let script = mutate_script(
        "if not deferred[key] then\n        local has_w",
        "if true then local has_w",
    );
    compare(0, &mut requests(0), &script, &general_rules());
}

#[test]
#[should_panic(expected = "differ")]
fn detects_state_that_is_stale_after_a_renewal() {
    let script = mutate_script("lock.state, lock.hash = nil, nil -- a later", "--");
    compare(0, &mut requests(0), &script, &general_rules());
}

#[test]
fn batch_scans_the_holders_and_the_queue_once() {
    let acquire = |number| Call {
        now_us: simulation::START_TIME_US,
        is_full: false,
        absent: None,
        keys: vec!["ns:{a}".to_owned(), "ns:{a}:queue".to_owned()],
        argv: ["acquire", &format!("a:{number}"), "1 100 8000 ", "0"]
            .map(str::to_owned)
            .into(),
    };
    let mut server = Server::default();
    acquire(0).run(&mut server, LOCK_SCRIPT);
    let calls: Vec<_> = (1..200).map(acquire).collect();
    let replies = combine(&calls).run(&mut server, LOCK_SCRIPT);
    assert_eq!(replies.last().unwrap(), "queued 99");
    let count = |name| server.db.commands.iter().filter(|command| command[0] == name).count();
    // The first 24 waiters search the queue, which costs as much as reading it once.
    assert_eq!(["HGETALL", "LRANGE", "LPOS"].map(count), [1, 1, 24]);
}

#[test]
#[should_panic(expected = "differ")]
fn detects_a_fast_handoff_that_hides_contention() {
    let script = mutate_script("(waiters[2] and ' 1'", "(false and ' 1'");
    for seed in 0..5 {
        compare(seed, &mut requests(seed), &script, &general_rules());
    }
}
