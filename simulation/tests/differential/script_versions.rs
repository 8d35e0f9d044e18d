//! The released versions of the lock script must be interchangeable with the current one, because
//! old and new clients share locks during an upgrade. `scripts/compat` runs these tests.

use std::fs;
use std::process::Command;

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, seeds};

use crate::coverage::Coverage;
use crate::fairness::Fairness;
use crate::workload::{self, Call, canonical};
use crate::{batches, crowds, partial_writes, readers, receipts, reply_types};

/// The default sample for the latest release, from which most upgrades start.
const LATEST_HISTORIES: u64 = 20;
/// The default sample for each older release.
const OLDER_HISTORIES: u64 = 5;

/// Reads a file that `scripts/tools/extract-release` has taken from the git history.
fn released_file(path: &str) -> String {
    let path = format!("{}/../target/releases/{path}", env!("CARGO_MANIFEST_DIR"));
    fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{path}: {error} (run scripts/tools/extract-release)"))
}

fn v1() -> String {
    released_file("0.1.0-first/lua/lock.v1.lua")
}

/// Returns the lock script of the tree at `root`, from version 9 on.
fn output_of_join(root: &str) -> String {
    let program = format!("{}/../{root}/lua/join", env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(program).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Joins the parts of versions 2 to 8, in the order in which the release includes them.
fn joined(release: &str) -> String {
    let source = released_file(&format!("{release}/src/backend/redis/lock_script.rs"));
    let parts = source.split('"').filter_map(|it| it.strip_prefix("../../../"));
    parts.map(|part| released_file(&format!("{release}/{part}"))).collect()
}

fn v2() -> String {
    joined("0.1.0")
}

fn v3() -> String {
    joined("0.1.1")
}

fn v4() -> String {
    joined("0.1.2")
}

fn v5() -> String {
    joined("0.1.3")
}

fn v6() -> String {
    joined("0.1.4")
}

fn v7() -> String {
    joined("0.1.8")
}

fn v8() -> String {
    joined("0.1.9")
}

fn v9() -> String {
    output_of_join("target/releases/0.1.10")
}

/// Returns version 1 with the three rules that later versions have added.
fn v1_with_current_rules() -> String {
    let script = with_exclusive_reentry(&with_early_liveness_lease(&v1()));
    let rule = smallest_limit("lock.used > 0", "lock.limit", "ask.limit");
    let count = "lock.used, lock.limit = lock.used + ask.permits, ";
    replace_once(
        &script,
        &format!("{count}ask.limit"),
        &format!("{count}{rule}"),
    )
}

/// Returns version 2 with the two rules that later versions have added.
fn v2_with_current_rules() -> String {
    const RULE: &str = "
        for _, hold in pairs(state.holds) do
          if hold.permits == ALL_PERMITS and owner_of(hold) == owner_of(request) then return true end
        end
    ";
    const ANCHOR: &str = "return (permits_fit and limits_agree) or is_sole_owner";
    let script = replace_once(&v2(), ANCHOR, &[RULE, ANCHOR].concat());
    let rule = smallest_limit("state.holder_count > 1", "state.limit", "hold.limit");
    replace_once(
        &script,
        "state.limit = hold.limit",
        &format!("state.limit = {rule}"),
    )
}

/// Returns version 3 with the one rule that version 4 has added.
fn v3_with_current_rules() -> String {
    let rule = smallest_limit("true", "state.limit", "limit");
    let anchor = "and state.limit or limit -- that";
    replace_once(&v3(), anchor, &format!("and state.limit or {rule} -- that"))
}

/// Returns version 8 with the three rules that version 9 has added. A shared request that returns pauses
/// the others only if the hash was lost, and its reply is still `rejoined` if it is granted at once.
/// A fair waiter's liveness lease counts only while that waiter is the head.
fn v8_with_current_rules() -> String {
    const ANCHOR: &str = "if may_pass_others and ";
    const RULE: &str = "(request.permits == request.limit or lock.state.token == '0') and ";
    const HANDOFF: &str = "hand_off(lock, old_head, request.token_floor, request.ticket)";
    const REPLY: &str =
        " if has_rejoined and state.holds[request.ticket] then return 'rejoined 0' end";
    const HEAD: &str = "elseif field.permits == '0' and head and";
    const FORMER_HEAD: &str = "elseif field.permits == '0' and is_fair(field.ticket)
        and not (head and head.ticket == field.ticket) then ";
    let script = replace_once(&v8(), ANCHOR, &[ANCHOR, RULE].concat());
    let script = replace_once(&script, HEAD, &[FORMER_HEAD, HEAD].concat());
    replace_once(&script, HANDOFF, &[HANDOFF, REPLY].concat())
}

/// If one owner mixes limits, the smallest applies. Before version 4, it is the last in the hash.
fn smallest_limit(has_holders: &str, current: &str, new: &str) -> String {
    format!("({has_holders} and tonumber({current}) < tonumber({new}) and {current} or {new})")
}

fn replace_once(script: &str, anchor: &str, replacement: &str) -> String {
    assert_eq!(script.matches(anchor).count(), 1, "{anchor}");
    script.replace(anchor, replacement)
}

/// An owner with an exclusive hold re-enters beside any holds. Version 1 needs it to own them all.
fn with_exclusive_reentry(script: &str) -> String {
    const COUNT: &str = "lock.holds[ask.ticket], lock.since[ask.ticket] = ends, since";
    const RECORD: &str = " if ask.permits == ALL then lock.writers[owner] = true end";
    let script = replace_once(script, "owners = {}", "owners = {}, writers = {}");
    let script = replace_once(&script, COUNT, &[COUNT, RECORD].concat());
    let rule = "return fits or lock.writers[owner_of(ask)] or";
    replace_once(&script, "return fits or", rule)
}

/// A request that is blocked by nothing but the queue starts the head's liveness lease. Version 1
/// starts it on a recheck.
fn with_early_liveness_lease(script: &str) -> String {
    const ANCHOR: &str = "if operation == 'try' then return 'busy' end";
    const RULE: &str = "
        if first and not lock.is_head_watched and not lock.holds[first.ticket] and admits(me) then
          redis.call('HDEL', key, first.ticket)
          hold({ ticket = first.ticket, permits = 0, limit = ALL, owner = '' }, CLAIM)
          if first.ticket ~= my_ticket then tell('wanted', first.ticket, key) end
          lock.is_head_watched = true
        end
    ";
    replace_once(script, ANCHOR, &[RULE, ANCHOR].concat())
}

#[test]
#[ignore = "needs Bash"]
fn join_prints_the_script_that_the_library_loads() {
    assert_eq!(output_of_join("."), LOCK_SCRIPT);
}

#[test]
#[ignore = "needs the git history"]
fn version_1_is_interchangeable() {
    assert_interchangeable(&v1_with_current_rules(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_2_is_interchangeable() {
    assert_interchangeable(&v2_with_current_rules(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_3_is_interchangeable() {
    assert_interchangeable(&v3_with_current_rules(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_4_is_interchangeable() {
    assert_interchangeable(&v4(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_5_is_interchangeable() {
    assert_interchangeable(&v5(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_6_is_interchangeable() {
    assert_interchangeable(&v6(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_7_is_interchangeable() {
    assert_interchangeable(&v7(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_8_is_interchangeable() {
    assert_interchangeable(&v8(), OLDER_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_9_is_interchangeable() {
    assert_interchangeable(&v9(), LATEST_HISTORIES);
}

#[test]
#[ignore = "needs the git history"]
fn version_8_is_interchangeable_with_fair_tickets() {
    assert_interchangeable_with_fair_tickets(&v8_with_current_rules());
}

#[test]
#[ignore = "needs the git history"]
fn version_9_is_interchangeable_with_fair_tickets() {
    assert_interchangeable_with_fair_tickets(&v9());
}

#[test]
#[ignore = "needs the git history"]
fn batch_of_fair_tickets_matches_separate_calls_of_version_8() {
    assert_fair_batch_matches_separate_calls(&v8_with_current_rules());
}

#[test]
#[ignore = "needs the git history"]
fn batch_of_fair_tickets_matches_separate_calls_of_version_9() {
    assert_fair_batch_matches_separate_calls(&v9());
}

#[test]
#[ignore = "needs the git history"]
#[should_panic(expected = "differ")]
fn detects_that_version_7_treats_fair_tickets_differently() {
    let mut calls = Fairness::Mostly.apply(0, workload::generate(0));
    calls.retain(|call| !call.argv[0].starts_with("rejoin")); // unknown to version 7
    compare(&v7(), &calls, &mut Coverage::default());
}

#[test]
#[ignore = "needs the git history"]
fn finish_changes_a_lock_as_a_plain_release_of_version_6_does() {
    for seed in seeds(OLDER_HISTORIES) {
        receipts::compare_with_free(seed, &v6());
    }
}

#[test]
#[ignore = "needs the git history"]
fn versions_share_the_summary_of_readers() {
    for released in [v4(), v5(), v6(), v7(), v8(), v9()] {
        for seed in seeds(2) {
            readers::compare_with_scanning(seed, &[LOCK_SCRIPT, LOCK_SCRIPT, &released]);
        }
    }
}

#[test]
#[ignore = "needs the git history"]
fn writers_of_every_version_repeat_wanted_and_sweep() {
    for released in [v1, v2, v3, v4, v5, v6, v7, v8, v9] {
        crowds::check_writer_among_old_readers(&released());
    }
}

#[test]
#[ignore = "needs the git history"]
#[should_panic(expected = "fields per request")]
fn detects_that_version_5_scans_an_old_lock() {
    crowds::check_cost_of_old_locks(&v5());
}

#[test]
#[ignore = "needs the git history"]
#[should_panic(expected = "fields per reader")]
fn detects_that_a_write_is_quadratic_in_version_5() {
    crowds::check_linear(&v5(), crowds::write_beside_dead_readers);
}

#[test]
#[ignore = "needs the git history"]
fn version_3_transfers_and_resizes_alike() {
    assert_transfers_and_resizes_alike(&v3_with_current_rules());
}

#[test]
#[ignore = "needs the git history"]
fn version_4_transfers_and_resizes_alike() {
    assert_transfers_and_resizes_alike(&v4());
}

#[test]
#[ignore = "needs the git history"]
fn version_5_transfers_and_resizes_alike() {
    assert_transfers_and_resizes_alike(&v5());
}

#[test]
#[ignore = "needs the git history"]
fn version_6_transfers_and_resizes_alike() {
    assert_transfers_and_resizes_alike(&v6());
}

#[test]
#[ignore = "needs the git history"]
fn version_7_transfers_and_resizes_alike() {
    assert_transfers_and_resizes_alike(&v7());
}

#[test]
#[ignore = "needs the git history"]
fn version_8_transfers_and_resizes_alike() {
    assert_transfers_and_resizes_alike(&v8());
}

#[test]
#[ignore = "needs the git history"]
fn version_9_transfers_and_resizes_alike() {
    assert_transfers_and_resizes_alike(&v9());
}

#[test]
#[ignore = "needs the git history"]
#[should_panic(expected = "attempt to get length")]
fn detects_that_version_4_needs_the_time_as_strings() {
    reply_types::compare_time_replies(0, &v4());
}

fn assert_transfers_and_resizes_alike(script: &str) {
    for seed in seeds(3) {
        println!("LOCKWRIGHT_SEED={seed}");
        let (mut released, mut current) = (Server::default(), Server::default());
        let mut calls = workload::generate(seed);
        workload::add_transfers_and_resizes(seed, &mut calls);
        for call in calls {
            let reply = call.run(&mut current, LOCK_SCRIPT);
            assert_eq!(call.run(&mut released, script), reply, "{call:?}");
            assert_eq!(released.db.keys, current.db.keys, "{call:?}");
        }
    }
}

#[test]
#[ignore = "needs the git history"]
#[should_panic(expected = "is lost")]
fn detects_that_version_3_loses_holds_without_memory() {
    partial_writes::refuse_each_allocation(0, &v3(), Fairness::None);
}

#[test]
#[ignore = "needs the git history"]
#[should_panic(expected = "an emptied key")]
fn detects_that_version_3_fails_during_a_migration() {
    partial_writes::check_emptied_keys(0, &v3(), Fairness::None);
}

/// Compares histories that every version supports, which have no fair tickets.
fn assert_interchangeable(released_script: &str, histories: u64) {
    let mut coverage = Coverage::default();
    for seed in seeds(histories) {
        println!("LOCKWRIGHT_SEED={seed}");
        compare(released_script, &workload::generate(seed), &mut coverage);
    }
    coverage.assert_complete(Fairness::None);
}

fn assert_interchangeable_with_fair_tickets(released_script: &str) {
    let mut coverage = Coverage::default();
    for seed in seeds(LATEST_HISTORIES) {
        let calls = Fairness::Mostly.apply(seed, workload::with_receipts(seed));
        compare(released_script, &calls, &mut coverage);
    }
    coverage.assert_complete(Fairness::Mostly);
}

fn assert_fair_batch_matches_separate_calls(released_script: &str) {
    for seed in seeds(3) {
        let mut calls = batches::requests(seed);
        workload::add_transfers_and_resizes(seed, &mut calls);
        let mut calls = Fairness::Mostly.apply(seed, calls);
        batches::compare(seed, &mut calls, LOCK_SCRIPT, released_script);
    }
}

/// Compares the replies, the messages and the stored state.
fn compare(released_script: &str, calls: &[Call], coverage: &mut Coverage) {
    let (mut released, mut current) = (Server::default(), Server::default());
    for call in calls {
        let reply = call.run(&mut current, LOCK_SCRIPT);
        assert_eq!(
            call.run(&mut released, released_script),
            reply,
            "the replies differ: {call:?}"
        );
        workload::share_contended_flag(&mut released.db.published);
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
    }
}

#[test]
#[ignore = "needs the git history"]
fn readers_granted_together_are_not_contended() {
    const WRITE: &str = "1000000000 1000000000 8000 ";
    const READ: &str = "1 1000000000 8000 ";
    for (script, expected) in [(&*v1(), ["1", "0"]), (LOCK_SCRIPT, ["0", "0"])] {
        let mut server = Server::default();
        server.db.subscriptions.insert("wake:a".to_owned());
        for argv in [
            ["acquire", "a:1", WRITE, "0"],
            ["acquire", "a:2", READ, "0"],
            ["acquire", "a:3", READ, "0"],
            ["release", "a:1", WRITE, "0"],
        ] {
            server.eval(script, &["{K}", "{K}:queue"], &argv).unwrap();
        }
        let flags: Vec<_> = server
            .db
            .published
            .iter()
            .filter_map(|message| message.payload.split(' ').nth(4))
            .collect();
        assert_eq!(flags, expected);
    }
}
