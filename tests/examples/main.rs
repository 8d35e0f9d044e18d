//! Runs the examples in memory and on Redis, and checks their output.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};

use support::server::{Server, signal};

#[cfg(feature = "cli")]
mod axum_service;
// Runs the example's unit tests. With `test = true`, Cargo would no longer build its binary.
#[cfg(feature = "cli")]
#[allow(dead_code, reason = "the tests call only some handlers")]
#[path = "../../examples/axum_service.rs"]
mod axum_handlers;
#[cfg(all(feature = "cli", feature = "postgres"))]
mod borrowing_service;
#[cfg(feature = "postgres")]
mod hang_up;
mod invoice_runner;
#[cfg(feature = "postgres")]
mod leader;
mod locks_first;
#[cfg(all(feature = "postgres", feature = "sqlx-postgres-0_8"))]
mod postgres_cache;
mod process;

#[cfg(feature = "cli")]
type Result<T = ()> = anyhow::Result<T>;

const NAMESPACE: &str = "lockwright-example";

/// Returns a command for a prebuilt example. `cargo test` builds the examples, but `cargo test
/// --test examples` does not.
fn command(name: &str, arguments: &[&str]) -> Command {
    let test_binary = std::env::current_exe().expect("path of the test binary");
    let example = test_binary
        .parent()
        .expect("directory of the test binary")
        .with_file_name("examples")
        .join(name);
    let mut command = Command::new(example);
    command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn start(name: &str, arguments: &[&str]) -> Child {
    command(name, arguments)
        .spawn()
        .unwrap_or_else(|error| panic!("cargo build --examples: {error}"))
}

#[derive(Clone, Copy)]
enum Backend {
    Memory,
    Redis,
}

/// Declares the tests `<check>::memory` and `<check>::redis` for a `fn(Backend)`.
macro_rules! on_both_backends {
    ($check:ident) => {
        mod $check {
            #[test]
            fn memory() {
                super::$check(super::Backend::Memory);
            }

            #[test]
            #[ignore = "needs Redis"]
            fn redis() {
                super::$check(super::Backend::Redis);
            }
        }
    };
}

/// Runs an example and returns its output.
fn output(backend: Backend, name: &str, arguments: &[&str]) -> String {
    let server = matches!(backend, Backend::Redis).then(Server::start);
    let url = server.as_ref().map(|server| server.url() + "?namespace=shop");
    let url_option = url.iter().flat_map(|url| ["--url", url]);
    let arguments: Vec<_> = url_option.chain(arguments.iter().copied()).collect();
    let output = start(name, &arguments).wait_with_output().expect("wait for the example");
    assert!(
        output.status.success(),
        "{name}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    if let Some(server) = server {
        assert!(
            server.script_calls() > 1,
            "{name} did not use the Redis server"
        );
        let count_others = "return #redis.call('KEYS', '*') - #redis.call('KEYS', ARGV[1] .. ':*')";
        let others = server.connection().ok(&["EVAL", count_others, "0", NAMESPACE]).int();
        assert_eq!(others, 0, "{name} left keys outside its namespace");
    }
    String::from_utf8(output.stdout).expect("UTF-8 output")
}

/// Asserts that the output contains `fragments` in order.
#[track_caller]
fn assert_prints(backend: Backend, name: &str, fragments: &[&str]) {
    let text = output(backend, name, &[]);
    fragments.iter().fold(&*text, |rest, fragment| {
        let after = rest.split_once(fragment).map(|(_, after)| after);
        after.unwrap_or_else(|| panic!("{fragment:?} is missing or out of order:\n{text}"))
    });
}

on_both_backends!(flash_sale_oversells_only_without_the_lock);
fn flash_sale_oversells_only_without_the_lock(backend: Backend) {
    let text = output(backend, "flash_sale", &["--stock", "200", "--json"]);
    let numbers = text.split([':', ',', '}']).filter_map(|part| part.parse::<u64>().ok());
    let [
        sold,
        oversold,
        sold_with_lock,
        oversold_with_lock,
        rate,
        p50,
        p99,
    ] = numbers.collect::<Vec<_>>()[..]
    else {
        panic!("{text}")
    };
    let speed =
        format!(r#""sections_per_s":{rate},"handover_p50_us":{p50},"handover_p99_us":{p99}"#);
    let without = format!(r#"{{"sold":{sold},"oversold":{oversold}}}"#);
    let with = format!(r#"{{"sold":{sold_with_lock},"oversold":{oversold_with_lock},{speed}}}"#);
    assert_eq!(
        text,
        format!("{{\"without_lock\":{without},\"with_lock\":{with}}}\n")
    );
    assert!(
        oversold > 0 && sold == 200 + oversold && rate > 0 && p50 <= p99,
        "{text}"
    );
    assert_eq!((sold_with_lock, oversold_with_lock), (200, 0));
}

on_both_backends!(flash_sale_with_fencing_tolerates_a_paused_worker);
fn flash_sale_with_fencing_tolerates_a_paused_worker(backend: Backend) {
    let text = output(
        backend,
        "flash_sale",
        &["--workers", "2", "--stock", "20", "--fencing"],
    );
    let oversold = text.lines().skip(2).map(|line| !line.ends_with(" 0 too many"));
    assert_eq!(
        oversold.collect::<Vec<_>>(),
        [true, false, true, false],
        "{text}"
    );
}

on_both_backends!(tour_prints_what_the_readme_shows);
fn tour_prints_what_the_readme_shows(backend: Backend) {
    let text = output(backend, "tour", &[]);
    let readme = include_str!("../../README.md");
    assert!(readme.contains(&format!("```text\n{text}```")), "{text}");
}

on_both_backends!(fencing_rejects_a_stale_write);
fn fencing_rejects_a_stale_write(backend: Backend) {
    assert_prints(
        backend,
        "fencing",
        &["A acquired", "B acquired", "was rejected", "written by B"],
    );
}

on_both_backends!(lost_lock_notifies_a_paused_holder);
fn lost_lock_notifies_a_paused_holder(backend: Backend) {
    assert_prints(
        backend,
        "lost_lock",
        &["A acquired", "B acquired", "A resumed", "was lost"],
    );
}

on_both_backends!(recursive_reenters_the_lock);
fn recursive_reenters_the_lock(backend: Backend) {
    assert_prints(
        backend,
        "recursive",
        &["total balance: 10", "the audit service re-entered"],
    );
}

on_both_backends!(job_runner_runs_jobs_in_order);
fn job_runner_runs_jobs_in_order(backend: Backend) {
    let text = output(backend, "job_runner", &[]);
    let jobs = "invoices, reminders, backups, reports, thumbnails, letters";
    assert!(text.starts_with(&format!("queued: {jobs}\n")), "{text}");
    // A job starts only when all but one of those before it have finished.
    for (position, job) in jobs.split(", ").enumerate() {
        let (before, _) = text.split_once(&format!("started {job}")).expect(job);
        assert!(before.matches("finished").count() + 1 >= position, "{text}");
    }
    assert_eq!(text.matches("finished").count(), 6, "{text}");
}

#[cfg(feature = "clokwerk")]
on_both_backends!(scheduler_runs_each_tick_once);
#[cfg(feature = "clokwerk")]
fn scheduler_runs_each_tick_once(backend: Backend) {
    let text = output(backend, "scheduler", &[]);
    let runs = text.lines().filter_map(|line| line.split_once(": ran"));
    let ticks: Vec<_> = runs.map(|(tick, _)| tick).collect();
    assert_eq!(text.lines().count(), 9, "{text}");
    assert!(
        ticks.len() >= 3 && ticks.is_sorted_by(|a, b| a < b),
        "{text}"
    );
}

on_both_backends!(read_cache_reloads_only_the_written_key);
fn read_cache_reloads_only_the_written_key(backend: Backend) {
    let text = output(backend, "read_cache", &[]);
    assert_eq!(
        text.lines().collect::<Vec<_>>(),
        [
            "cache miss: sneakers",
            "sneakers cost 100",
            "sneakers cost 100",
            "cache miss: boots",
            "boots cost 150",
            "cache miss: sneakers",
            "sneakers cost 80",
            "sneakers cost 80",
            "boots cost 150"
        ]
    );
}

on_both_backends!(transfer_preserves_the_total_balance);
fn transfer_preserves_the_total_balance(backend: Backend) {
    assert_prints(backend, "transfer", &["anna has 900, bert has 1100"]);
}

on_both_backends!(shelves_sells_from_all_shards);
fn shelves_sells_from_all_shards(backend: Backend) {
    assert_prints(backend, "shelves", &["64 pairs sold from 16 shelves"]);
}

on_both_backends!(latch_waits_for_all_parts);
fn latch_waits_for_all_parts(backend: Backend) {
    let text = output(backend, "latch", &[]);
    assert_eq!(text.matches(" is done\n").count(), 5, "{text}");
    assert!(text.ends_with("the import is complete\n"), "{text}");
}

on_both_backends!(barrier_synchronizes_rounds);
fn barrier_synchronizes_rounds(backend: Backend) {
    let text = output(backend, "barrier", &[]);
    let rounds: Vec<_> =
        text.lines().map(|line| line.rsplit(' ').next().expect("a round")).collect();
    assert_eq!(
        rounds,
        ["1", "1", "1", "2", "2", "2", "3", "3", "3"],
        "{text}"
    );
}

on_both_backends!(condition_waits_for_enough_stock);
fn condition_waits_for_enough_stock(backend: Backend) {
    assert_prints(backend, "condition", &["3 in stock", "sold 3"]);
}

on_both_backends!(unprotected_continues_without_a_server);
fn unprotected_continues_without_a_server(backend: Backend) {
    assert_prints(
        backend,
        "unprotected",
        &["the cache is warm", "without a lock: ", "the cache is warm"],
    );
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn leader_is_fenced_by_postgres() {
    let (server, database) = (Server::start(), support::service::Service::postgres());
    let url = server.url();
    for arguments in [&[][..], &["--url", &url]] {
        let leader = command("leader", arguments)
            .env("DATABASE_URL", database.url())
            .output()
            .expect("run the example");
        let text = String::from_utf8(leader.stdout).expect("UTF-8 output");
        assert_eq!(
            text.lines().filter(|line| line.ends_with(" leads")).count(),
            3,
            "{text}"
        );
        assert!(
            text.ends_with("was rejected: the term is stale\n"),
            "{text}"
        );
    }
}

#[cfg(feature = "prometheus")]
on_both_backends!(metrics_prints_prometheus_format);
#[cfg(feature = "prometheus")]
fn metrics_prints_prometheus_format(backend: Backend) {
    assert_prints(
        backend,
        "metrics",
        &[
            "# TYPE lockwright_wait_seconds histogram",
            "lockwright_wait_seconds_bucket{",
            "{outcome=\"taken\"} 20",
        ],
    );
}

on_both_backends!(nightly_job_runs_once);
fn nightly_job_runs_once(backend: Backend) {
    let text = output(backend, "nightly_job", &[]);
    let (first, retries) = text.split_once('\n').expect("a line");
    assert!(first.contains(": failed on host "), "{text}");
    // A machine that stalls can reach a further night.
    let nights: Vec<_> = retries
        .lines()
        .map(|line| line.split_once(": sent by").expect(line).0)
        .collect();
    assert!(
        nights.len() >= 2 && nights.is_sorted_by(|a, b| a < b),
        "{text}"
    );
}

on_both_backends!(rw_lock_shows_each_rule);
fn rw_lock_shows_each_rule(backend: Backend) {
    let rules = [
        "two readers share",
        "a writer waits",
        "a later reader has to wait",
        "the writer saves",
        "after a downgrade",
        "is refused",
    ];
    assert_prints(backend, "rw_lock", &rules);
}

on_both_backends!(semaphore_limits_concurrent_calls);
fn semaphore_limits_concurrent_calls(backend: Backend) {
    let text = output(backend, "semaphore", &[]);
    let calls: Vec<_> = text
        .lines()
        .filter_map(|line| line.split_once(" ms  Good day, customer "))
        .collect();
    let customers: BTreeSet<_> = calls.iter().map(|(_, customer)| *customer).collect();
    assert_eq!((calls.len(), customers.len()), (9, 9), "{text}");
    // Nine calls of 200 ms each, three at a time.
    let last = calls
        .iter()
        .map(|(time, _)| time.trim().parse::<u32>().expect("elapsed milliseconds"))
        .max();
    assert!(last >= Some(600), "{text}");
}

on_both_backends!(without_async_renews_the_lease);
fn without_async_renews_the_lease(backend: Backend) {
    assert_prints(backend, "without_async", &["held throughout"]);
}

#[test]
#[ignore = "needs Redis"]
fn shutdown_finishes_the_running_job_and_starts_no_other() {
    let server = Server::start();
    for name in ["INT", "TERM"] {
        let mut example = start("shutdown", &["--url", &server.url()]);
        let mut lines = BufReader::new(example.stdout.take().expect("stdout is piped"));
        lines.read_line(&mut String::new()).expect("read the first line");
        signal(example.id(), name);
        let mut rest = String::new();
        lines.read_to_string(&mut rest).expect("UTF-8 output");
        let (_, after_signal) = rest.split_once("stopping\n").expect("the signal is handled");
        let last_lines = after_signal.trim_start_matches("job finished\n");
        assert_eq!(last_lines, "lock is free after shutdown: true\n");
        assert_eq!(
            rest.matches("job finished").count(),
            1 + rest.matches("job started").count()
        );
        assert!(example.wait().expect("wait for the example").success());
    }
}
