//! What a loss of data or a failover does to held locks, in each library with its defaults.
//!
//! A *trial* takes one library through one fault, on servers of its own. Trials mostly wait, so
//! those of a run take place side by side. Run it through `scripts/bench --safety`.

mod deployment;
mod journal;
mod library;
mod partition;
mod runner;
mod trial;

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::deployment::Fault;
use crate::journal::Outcome;
use crate::library::Library;
use crate::trial::Trial;

const USAGE: &str = "usage: scripts/bench --safety [FAULTS [LIBRARIES]]";
const RUNS: usize = 3;
/// Faults that begin together would overload a small machine, and prolong each other's pauses.
const STAGGER: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cell {
    fault: Fault,
    library: Library,
}

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--runner", library, url] => runner::serve(library, url),
        [] => compare("", ""),
        [faults] => compare(faults, ""),
        [faults, libraries] => compare(faults, libraries),
        _ => bail!(USAGE),
    }
}

fn compare(fault_filter: &str, library_filter: &str) -> Result<()> {
    let faults = select(&Fault::ALL, fault_filter, Fault::title)?;
    let libraries = select(&Library::ALL, library_filter, Library::title)?;
    let row = |&fault| libraries.iter().map(move |&library| Cell { fault, library });
    let cells: Vec<_> = faults.iter().flat_map(row).collect();

    let mut worst = BTreeMap::<Cell, Outcome>::new();
    for number in 1..=RUNS {
        eprintln!("run {number} of {RUNS}");
        for (&cell, outcome) in cells.iter().zip(run(&cells, number)?) {
            eprintln!("{cell}: {outcome}");
            worst.entry(cell).and_modify(|it| *it = it.worst(outcome)).or_insert(outcome);
        }
    }

    let titles: Vec<_> = libraries.iter().map(|library| library.title()).collect();
    println!("Overlap, holds kept and time without grants, each the worst of {RUNS} runs:\n");
    println!(
        "| | {} |\n|---|{}",
        titles.join(" | "),
        "---:|".repeat(titles.len())
    );
    for fault in &faults {
        let outcomes: Vec<_> = row(fault).map(|cell| worst[&cell].to_string()).collect();
        println!("| {} | {} |", fault.title(), outcomes.join(" | "));
    }

    for (cell, outcome) in worst {
        let must_be_safe = cell.library == Library::Lockwright || cell.fault == Fault::None;
        ensure!(
            !must_be_safe || outcome.is_safe_and_live(),
            "{cell}: {outcome:?}"
        );
    }
    Ok(())
}

/// Returns the items whose title contains one of the `|`-separated strings.
fn select<T: Copy>(all: &[T], filter: &str, title: fn(T) -> &'static str) -> Result<Vec<T>> {
    let matches = |item: &T| filter.split('|').any(|part| title(*item).contains(part));
    let selected: Vec<_> = all.iter().copied().filter(matches).collect();
    let titles: Vec<_> = all.iter().copied().map(title).collect();
    ensure!(
        !selected.is_empty(),
        "{filter:?} matches none of {titles:?}"
    );
    Ok(selected)
}

fn run(cells: &[Cell], number: usize) -> Result<Vec<Outcome>> {
    let runtime = tokio::runtime::Runtime::new()?;
    // No trial begins before the last one is ready, because a JVM that starts would delay it.
    let prepare = |&cell: &Cell| {
        runtime.block_on(Trial::prepare(cell, number)).with_context(|| cell.to_string())
    };
    let trials: Vec<_> = cells.iter().map(prepare).collect::<Result<_>>()?;
    thread::scope(|scope| {
        let start = |trial: Trial| {
            thread::sleep(STAGGER);
            scope.spawn(|| trial.run(runtime.handle()))
        };
        // The last faults take the longest.
        let threads: Vec<_> = trials.into_iter().rev().map(start).collect();
        let finish = |(thread, cell): (thread::ScopedJoinHandle<_>, &Cell)| {
            let outcome = thread.join().unwrap_or_else(|_| Err(anyhow!("the trial panicked")));
            outcome.with_context(|| cell.to_string())
        };
        threads.into_iter().rev().zip(cells).map(finish).collect()
    })
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "{}, {}", self.fault.title(), self.library.title())
    }
}
