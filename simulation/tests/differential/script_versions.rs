//! The released lock script must be interchangeable with the current one, because old and new clients
//! share locks during an upgrade. `scripts/compat` runs these tests.
//!
//! If a new version changes a rule on purpose, patch that rule into the text that [`released`] returns.
//! The tests then show that nothing else has changed.

use std::process::Command;

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, mutate_script, seeds};

use crate::coverage::Coverage;
use crate::fairness::Fairness;
use crate::workload::{self, Call, canonical};
use crate::{batches, crowds, readers};

const TRANSFERS_AND_RESIZES: [&str; 5] = [
    "transfer granted",
    "transfer gone",
    "resize size",
    "resize limit",
    "size size",
];

/// Returns the lock script of the tree at `root`.
fn output_of_join(root: &str) -> String {
    let program = format!("{}/../{root}/lua/join", env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(&program)
        .output()
        .unwrap_or_else(|error| panic!("{program}: {error} (run scripts/tools/extract-release)"));
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the script that `scripts/tools/extract-release` has taken from the git history.
fn released() -> String {
    output_of_join("target/releases/latest")
}

#[test]
#[ignore = "needs Bash"]
fn join_prints_the_script_that_the_library_loads() {
    assert_eq!(output_of_join("."), LOCK_SCRIPT);
}

#[test]
#[ignore = "needs the git history"]
fn versions_are_interchangeable() {
    let (script, mut coverage) = (released(), Coverage::default());
    for seed in seeds(20) {
        compare(seed, &script, &workload::generate(seed), &mut coverage);
    }
    coverage.assert_complete(Fairness::None);
}

#[test]
#[ignore = "needs the git history"]
fn versions_are_interchangeable_with_fair_tickets() {
    let (script, mut coverage) = (released(), Coverage::default());
    for seed in seeds(20) {
        let calls = Fairness::Mostly.apply(seed, workload::with_receipts(seed));
        compare(seed, &script, &calls, &mut coverage);
    }
    coverage.assert_outcomes(&["finish done", "finish gone"]);
    coverage.assert_complete(Fairness::Mostly);
}

#[test]
#[ignore = "needs the git history"]
fn versions_transfer_and_resize_alike() {
    let (script, mut coverage) = (released(), Coverage::default());
    for seed in seeds(3) {
        let mut calls = workload::generate(seed);
        workload::add_transfers_and_resizes(seed, &mut calls);
        compare(seed, &script, &calls, &mut coverage);
    }
    coverage.assert_outcomes(&TRANSFERS_AND_RESIZES);
}

#[test]
#[ignore = "needs the git history"]
fn fair_batch_matches_separate_calls_of_the_release() {
    let (script, mut coverage) = (released(), Coverage::default());
    for seed in seeds(3) {
        let mut calls = batches::requests(seed);
        workload::add_transfers_and_resizes(seed, &mut calls);
        let mut calls = Fairness::Mostly.apply(seed, calls);
        batches::compare(seed, &mut calls, LOCK_SCRIPT, &script);
        // Each call now has the time of its batch, so this takes the same branches.
        compare(seed, &script, &calls, &mut coverage);
    }
    coverage.assert_matches(Fairness::Mostly);
    coverage.assert_outcomes(&TRANSFERS_AND_RESIZES);
}

#[test]
#[ignore = "needs the git history"]
fn versions_share_the_summary_of_readers() {
    for seed in seeds(2) {
        readers::compare_with_scanning(seed, &[LOCK_SCRIPT, LOCK_SCRIPT, &released()]);
    }
}

#[test]
#[ignore = "needs the git history"]
fn released_writer_repeats_wanted_and_sweeps() {
    crowds::check_writer_among_old_readers(&released());
}

#[test]
#[should_panic(expected = "differ")]
fn detects_another_handoff_lease() {
    let script = mutate_script("local HANDOFF_LEASE = ", "local HANDOFF_LEASE = 1 + ");
    compare(0, &script, &workload::generate(0), &mut Coverage::default());
}

/// Compares the replies, the messages and the stored state.
fn compare(seed: u64, released_script: &str, calls: &[Call], coverage: &mut Coverage) {
    println!("LOCKWRIGHT_SEED={seed}");
    let (mut released, mut current) = (Server::default(), Server::default());
    for call in calls {
        let reply = call.run(&mut current, LOCK_SCRIPT);
        assert_eq!(
            call.run(&mut released, released_script),
            reply,
            "the replies differ: {call:?}"
        );
        assert_eq!(
            canonical(&released.db.published),
            canonical(&current.db.published),
            "the messages differ: {call:?}"
        );
        assert_eq!(
            released.db.keys, current.db.keys,
            "the keys differ: {call:?}"
        );
        coverage.record(&reply, &current);
        coverage.record_outcome(call, &reply);
    }
}
