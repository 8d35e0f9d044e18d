//! Random programs that combine every feature of the client.
//!
//! Each feature has a model of its own elsewhere. This test looks for the faults between them.
//! [`observer::Property`] lists what it checks, in these groups:
//!
//! 1. Safety: exclusion, token order, freshness, and one success per slot.
//! 2. Progress: one sick party delays the others only within the manual's bounds.
//! 3. No false alarm: if all are healthy and there is no cycle, nothing fails, and each wait is
//!    within a small factor of the work ahead of it.
//! 4. Recovery: on a server of finite capacity, a fleet returns to its steady state after any
//!    disturbance, and loses no lock. [`overload`] generates those runs.
//! 5. No silent hang: only a program that hangs logs a cycle of calls. [`cycles`] generates the
//!    programs that hang in one, and have to log it.
//!
//! [`losses`] checks the same through restarts, old snapshots, flushes and evictions.
//! [`promotions`] does so beside an old primary that stays alive.
//! [`commits`] checks freshness through killed writers, outages at the commit and cancelled commits.
//! [`order`] checks that a fair queue keeps its order through outages and the loss of its data.
//!
//! A feature is finished when [`generator`] or [`traffic`] uses it.

mod caller;
mod commits;
mod coverage;
mod cycles;
mod errors;
mod generator;
mod idle;
mod locking;
mod lookup;
mod losses;
mod observer;
mod order;
mod overload;
mod program;
mod promotions;
mod run;
mod runners;
mod shrink;
mod signal;
mod traffic;
mod windows;
mod world;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use simulation::seeds;
use tokio::time::{sleep, timeout};

use self::coverage::Coverage;
use self::observer::{Property, Violation};
use self::program::{Mode, Program};
use self::run::run;
use self::shrink::shrink;
use crate::fleet::{Fleet, NEAR, work};
use crate::protocol::Kind;
use crate::uneven::Delay;
use crate::{MILLI, SECOND, one_in, pick};

/// How many failures of one property are shrunk and printed.
const EXAMPLES: usize = 3;

/// A sample of this size has to reach every branch that [`Coverage`] counts.
const DEFAULT_PROGRAMS: u64 = 1200;

fn generate(seed: u64) -> Program {
    fastrand::seed(seed);
    add_options(generate_steps(seed))
}

fn add_options(mut program: Program) -> Program {
    if one_in(2) {
        program.tasks.iter_mut().for_each(|task| generator::fail_fast(&mut task.steps));
    }
    if one_in(3) {
        generator::refresh(&mut program);
    }
    // The bounds of steady traffic assume that lookups share their loads, and keep their values.
    if program.mode == Mode::Nesting && one_in(3) {
        program.tasks.iter_mut().for_each(|task| generator::tag(&mut task.steps));
    }
    if program.mode == Mode::Nesting && one_in(3) {
        program.cache_weight = Some(pick(&[3, 4, 6]));
    }
    if one_in(2) {
        program.backoff_threshold = NonZeroU32::MIN;
    }
    if one_in(2) {
        program
            .tasks
            .iter_mut()
            .for_each(|task| generator::write_through_guards(&mut task.steps));
    }
    program
}

fn generate_steps(seed: u64) -> Program {
    let mut program = match seed % 30 {
        _ if seed % 60 == 39 => return traffic::one_shard_down(),
        _ if seed % 60 == 9 => traffic::overlapping_batches(),
        _ if seed % 120 == 29 => generator::lost_reply(),
        0..10 => traffic::healthy(),
        10..12 => traffic::one_sick_party(),
        12 => traffic::cycle(),
        _ => generator::generate(),
    };
    if one_in(3) {
        (program.shards, program.faulty_shard) = (2, pick(&[None, Some(0), Some(1)]));
    }
    program
}

fn check_programs(seeds: Range<u64>, generate: fn(u64) -> Program) -> Arc<Coverage> {
    check_and_count(seeds, generate, Arc::default())
}

fn check_and_count(
    seeds: Range<u64>,
    generate: fn(u64) -> Program,
    coverage: Arc<Coverage>,
) -> Arc<Coverage> {
    let _counting = coverage.install();
    let run = |seed, program: &Program| {
        let earlier = coverage.cycle_warnings();
        let is_correct =
            run(seed, program)?.has_reentry_timed_out || coverage.cycle_warnings() == earlier;
        is_correct.then_some(()).ok_or_else(|| Violation {
            property: Property::NoFalseDeadlock,
            detail: "a cycle of calls was logged".to_owned(),
        })
    };
    println!("seeds {seeds:?}");
    let mut failures = BTreeMap::<_, usize>::new();
    for seed in seeds {
        let program = generate(seed);
        let Err(violation) = run(seed, &program) else {
            continue;
        };
        let count = failures.entry((program.mode, violation.property)).or_default();
        *count += 1;
        // A replay traces every run, so it shows only the original one.
        if *count <= EXAMPLES && !crate::is_replay() {
            let failure = |program: &Program| {
                run(seed, program).err().filter(|it| it.property == violation.property)
            };
            let shrunk = shrink(program, |program| failure(program).is_some());
            let Violation { property, detail } = failure(&shrunk).unwrap_or(violation);
            println!("LOCKWRIGHT_SEED={seed} violates {property:?} {detail}\n{shrunk}");
        }
    }
    assert!(failures.is_empty(), "failed programs: {failures:?}");
    coverage
}

#[test]
fn programs_are_safe_and_make_progress() {
    let seeds = seeds(DEFAULT_PROGRAMS);
    let coverage = check_programs(seeds.clone(), generate);
    for (branch, count) in coverage.counts() {
        println!("{count:9} times: {branch}");
        let is_full_sample = seeds.end - seeds.start >= DEFAULT_PROGRAMS;
        assert!(
            count > 0 || !is_full_sample,
            "no program reaches {branch:?}"
        );
    }
}

/// These have no steady traffic, whose bounds assume that caches keep their values.
fn generate_ported(seed: u64) -> Program {
    fastrand::seed(seed);
    let mut program = generator::generate();
    if one_in(3) {
        generator::refresh(&mut program);
    }
    program.shards = pick(&[1, 1, 2]);
    generator::port(&mut program);
    program
}

#[test]
fn ported_programs_are_safe_and_free_idle_entries() {
    check_programs(seeds(300), generate_ported);
}

fn generate_runners(seed: u64) -> Program {
    fastrand::seed(seed);
    generator::runners()
}

#[test]
fn runners_complete_each_slot_once_and_stop() {
    check_branches(300, generate_runners, &runners::BRANCHES);
}

fn generate_losses(seed: u64) -> Program {
    fastrand::seed(seed);
    add_options(losses::generate())
}

#[test]
fn programs_are_safe_through_a_loss_of_data() {
    check_branches(losses::PROGRAMS, generate_losses, &losses::BRANCHES);
}

/// The restart loses the reply to a `Finish` and its receipt, after the lock has been handed on.
#[test]
fn reclaim_confirms_a_write_whose_receipt_is_lost() {
    let seed = 17_127_561_977_267;
    check_programs(seed..seed + 1, generate_losses);
}

/// The reply to a `Finish` is lost, and two recovery waits in a row outlast the lease.
#[test]
fn receipt_confirms_a_write_at_a_closed_gate() {
    let seed = 17_000_774_645_981;
    check_programs(seed..seed + 1, generate_losses);
}

/// Six flushes follow a restart, each within the wait for the previous loss.
#[test]
fn acquire_outlasts_the_flushes_of_a_new_server() {
    let seed = 3_180_798_768_839;
    check_programs(seed..seed + 1, generate_losses);
}

#[test]
fn lender_reclaims_beside_its_borrowers_loan() {
    check_programs(903_107..903_108, generate_losses);
}

#[test]
fn release_is_repeated_until_the_gate_opens() {
    check_programs(906_684..906_685, generate_losses);
}

/// A server vanishes while it waits for its holders, and the client still takes it to be waiting.
#[test]
fn timeout_is_kept_if_a_closed_gate_falls_silent() {
    check_programs(5_150_083..5_150_084, generate_losses);
}

fn generate_promotions(seed: u64) -> Program {
    fastrand::seed(seed);
    add_options(promotions::generate())
}

#[test]
fn programs_are_safe_beside_an_old_primary() {
    check_branches(
        promotions::PROGRAMS,
        generate_promotions,
        &promotions::BRANCHES,
    );
}

/// The client reads the old primary's grant only after the new one has been confirmed.
#[test]
fn grant_does_not_count_on_the_confirmation_of_another_server() {
    check_programs(777_692..777_693, generate_promotions);
}

/// An owner releases its lock on the old primary, and the new one still has that hold.
#[test]
fn owner_does_not_reenter_a_hold_that_has_ended_on_the_old_primary() {
    let seed = 17_000_774_646_592;
    check_programs(seed..seed + 1, generate_promotions);
}

/// A sample of at least the default size has to reach each of the `branches`.
fn check_branches(programs: u64, generate: fn(u64) -> Program, branches: &[&'static str]) {
    let (seeds, coverage) = (seeds(programs), Coverage::of(branches));
    let is_full_sample = seeds.end - seeds.start >= programs;
    for (branch, count) in check_and_count(seeds, generate, coverage.into()).counts() {
        println!("{count:9} times: {branch}");
        assert!(
            count > 0 || !is_full_sample,
            "no program reaches {branch:?}"
        );
    }
}

#[test]
fn a_seed_with_a_loss_replays_exactly() {
    for seed in 0..30 {
        let fingerprint = || run(seed, &generate_losses(seed)).map_err(|it| it.property);
        assert_eq!(fingerprint(), fingerprint(), "seed {seed}");
    }
}

#[test]
fn a_seed_with_runners_replays_exactly() {
    for seed in 0..30 {
        let fingerprint = || run(seed, &generate_runners(seed)).map_err(|it| it.property);
        assert_eq!(fingerprint(), fingerprint(), "seed {seed}");
    }
}

/// A load outlives every task of the program, replaces its cache, and fills the new one.
#[test]
fn cache_that_a_late_load_creates_frees_its_idle_entries() {
    let seed = 4244661893200;
    run(seed, &generate_ported(seed)).unwrap();
}

/// A client is killed within a cycle, and its probe stays in the queue. A later lookup is in no cycle.
#[test]
fn probe_of_a_killed_client_fails_no_later_lookup() {
    let seed = 8348467614196;
    run(seed, &generate(seed)).unwrap();
}

/// A partition outlasts the cache's lease, which pauses a load within its `try_call`.
#[test]
fn paused_load_may_exceed_the_timeout_of_its_lock() {
    let seed = 16251287920517;
    run(seed, &generate_ported(seed)).unwrap();
}

/// Two loads wait for each other, so one runs the other's key itself. That load is cancelled with the first.
#[test]
fn load_beside_a_slow_one_shares_its_limit() {
    let seed = 1083226556943;
    run(seed, &generate_ported(seed)).unwrap();
}

/// Other applications never let the server rest, so the releases of 60 entries outlast a lease.
#[test]
fn dropped_cache_is_released_once_the_server_has_time() {
    let seed = 1805229437252;
    assert_eq!(generate(seed).delay, Delay::Pauses(400 * MILLI));
    run(seed, &generate(seed)).unwrap();
}

/// Under two write locks, two joined calls each re-enter one of them and look up the other's key.
#[test]
fn siblings_that_look_up_each_others_keys_log_their_cycle() {
    let seed = 1805229435737;
    assert!(check_programs(seed..seed + 1, generate).cycle_warnings() > 0);
}

/// Only one reply in ten is fast, so spikes are rare. A lookup follows a page that has 61 keys to lock.
#[test]
fn first_spike_under_a_cpu_quota_counts_later() {
    let seed = 15606264243424;
    run(seed, &generate(seed)).unwrap();
}

#[test]
fn writer_waits_for_one_load_of_a_distant_cache() {
    for seed in seeds(30).take(30) {
        fastrand::seed(seed);
        if let Err(Violation { property, detail }) = run(seed, &traffic::distant_reader()) {
            panic!("LOCKWRIGHT_SEED={seed} violates {property:?} {detail}");
        }
    }
}

#[test]
fn jobs_keep_their_places_in_a_long_queue() {
    for seed in seeds(60).take(2000) {
        fastrand::seed(seed);
        if let Err(Violation { property, detail }) = run(seed, &traffic::long_queue()) {
            panic!("LOCKWRIGHT_SEED={seed} violates {property:?} {detail}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn second_load_behind_a_writer_takes_the_value_of_the_first() {
    let fleet = Fleet::new(NEAR);
    let client = fleet.client();
    let job = || client.lock(Kind::Fair, "jobs").call(|_| client.get(0));
    let write = async {
        sleep(3 * SECOND).await;
        fleet.client().write_all(vec![0], 20 * SECOND).await
    };
    let slow_load = client.get_with(0, work(5300 * MILLI));
    let (_, _, first_job, _) =
        tokio::join!(biased; slow_load, write, timeout(6 * SECOND, job()), job());
    assert_eq!(first_job, Ok(Ok(())));
}

#[test]
fn a_seed_replays_exactly() {
    for seed in 0..100 {
        let fingerprint = || run(seed, &generate(seed)).map_err(|it| it.property);
        assert_eq!(fingerprint(), fingerprint(), "seed {seed}");
    }
}
