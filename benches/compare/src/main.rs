//! Compares lockwright with other lock libraries on one Redis. Run it through `scripts/bench`.
//!
//! Every round runs all libraries in turn, so that machine load affects them alike. Each run starts
//! its own servers and processes.

use std::collections::BTreeMap;
use std::slice;
use std::time::{Duration, Instant};

use anyhow::Context;
use support::cluster::Cluster;
use support::proxy::Proxy;
use support::server::Server;

use crate::arrivals::Schedule;
use crate::report::{Results, Sample};
use crate::runner::Runner;
use crate::table::{Comparison, FORMS, Library, Program, ROWS, Row, Target};
use crate::workload::median;

mod arrivals;
mod cache;
mod locks;
mod measure;
mod report;
mod runner;
mod table;
#[path = "../../workload/mod.rs"]
mod workload;

const RUNS: usize = 5;
/// Short rounds flatter lockwright. Its released locks stay in the server, which slows down as it fills.
const ROUND: Duration = Duration::from_secs(2);
/// A 99th percentile needs several hundred requests.
const ARRIVALS_ROUND: Duration = Duration::from_secs(5);
const WARM_UP_ROUND: Duration = Duration::from_millis(500);

type Result<T = ()> = anyhow::Result<T>;

fn main() -> Result {
    let argument = |index| std::env::args().nth(index).unwrap_or_default();
    match &*argument(1) {
        "--runner" => measure::serve(),
        "--cache" => cache::run(),
        "--writes" => compare(Comparison::Writes, &argument(2), &argument(3)),
        rows => compare(Comparison::Guards, rows, &argument(2)),
    }
}

fn compare(comparison: Comparison, row_filter: &str, library_filter: &str) -> Result {
    let matches = |title: &str, filter: &str| filter.split('|').any(|part| title.contains(part));
    let rows: Vec<_> =
        comparison.rows().iter().filter(|row| matches(row.title, row_filter)).collect();
    let is_selected = |library: &&Library| match library_filter {
        "" => comparison == Comparison::Writes || !library.is_released(),
        filter => matches(library.title, filter) || matches(library.id, filter),
    };
    let libraries: Vec<_> = comparison.libraries().filter(is_selected).collect();
    let mut results = Results::new(comparison);
    for number in 1..=RUNS {
        eprintln!("run {number} of {RUNS}");
        run(&rows, &libraries, &mut results)?;
    }
    println!("{}", results.tables());
    if comparison == Comparison::Writes && row_filter.is_empty() && library_filter.is_empty() {
        results.publish()?;
    }
    Ok(())
}

fn run(rows: &[&Row], libraries: &[&Library], results: &mut Results) -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    proxy.delay(Duration::from_micros(500)); // in each direction
    let cluster = tokio::runtime::Runtime::new()?.block_on(Cluster::start(3, 0));

    let mut runners = BTreeMap::new();
    for library in libraries {
        let mut runner = Runner::start(library.program)?;
        if library.program == Program::Java {
            warm_up(&mut runner, library, server.port())?;
        }
        runners.insert(library.title, runner);
    }

    for row in rows {
        for _ in 0..row.rounds() {
            let (port, servers) = match row.target {
                Target::Server => (server.port(), slice::from_ref(&server)),
                Target::DistantServer => (proxy.port(), slice::from_ref(&server)),
                Target::Cluster => (cluster.nodes[0].port(), &cluster.nodes[..]),
            };
            let cpu_seconds = || servers.iter().map(Server::cpu_seconds).sum::<f64>();
            let (length, schedule) = match row.load {
                Some(load) => {
                    let rate = results.arrival_rate(row, || Ok(load * capacity(row, port)?))?;
                    (ARRIVALS_ROUND, Schedule::random(rate, ARRIVALS_ROUND))
                }
                None => (ROUND, Schedule::default()),
            };
            // In a fixed order, one library would always follow the JVM and its background threads.
            let mut order: Vec<_> =
                libraries.iter().filter(|library| library.workload(row).is_some()).collect();
            fastrand::shuffle(&mut order);
            for library in order {
                // One library's keys must not expire on another's time.
                for server in servers {
                    server.connection().ok(&["FLUSHALL"]);
                }
                let cpu_before = cpu_seconds();
                let runner = runners.get_mut(library.title).context("no runner")?;
                let measured = runner
                    .run(library, port, row, length, &schedule)
                    .with_context(|| format!("{}: {}", library.title, row.title))?;
                let cycles = measured.result * length.as_secs_f64();
                let server_micros = (cpu_seconds() - cpu_before) * 1e6 / cycles;
                results.add(
                    row,
                    library,
                    Sample {
                        measured,
                        server_micros,
                    },
                );
            }
        }
    }
    Ok(())
}

/// Returns how many requests a second `call_to_completion` serves while they arrive faster than that.
fn capacity(row: &Row, port: u16) -> Result<f64> {
    let ([_, write, _], backlog) = (&FORMS, Schedule::random(400.0, ROUND / 2));
    Ok(Runner::start(write.program)?.run(write, port, row, ROUND, &backlog)?.result)
}

/// Runs every workload, and then continues until the JIT compiler has stopped raising the rate.
fn warm_up(runner: &mut Runner, library: &Library, port: u16) -> Result {
    let no_arrivals = &Schedule::default();
    for row in ROWS.iter().chain(&ROWS).filter(|row| library.workload(row).is_some()) {
        runner.run(library, port, row, WARM_UP_ROUND, no_arrivals)?;
    }
    let started = Instant::now();
    let mut best = 0.0;
    loop {
        let rates: Vec<_> = (0..10)
            .map(|_| Ok(runner.run(library, port, &ROWS[0], WARM_UP_ROUND, no_arrivals)?.result))
            .collect::<Result<_>>()?;
        let rate = median(rates);
        eprintln!("warming up {}: {rate:.0}/s", library.title);
        if started.elapsed() > Duration::from_secs(20) && rate < best * 1.05 {
            return Ok(());
        }
        best = rate.max(best);
    }
}
