//! A fleet that caches, queues for jobs and nests locks, while its processes and servers fail.
//!
//! ```sh
//! cargo bench --bench fleet -- --help
//! ```
//!
//! The [`fleet`] runs on this process's runtime, under open-loop [`traffic`]. The main thread takes it
//! through each [`event`], and may block while it does. [`report`] explains the output, and
//! `benches/README.md` has the method and the results.

mod checker;
mod deployment;
mod event;
mod fleet;
mod member;
mod options;
mod recorder;
mod report;
mod run;
mod sizing;
mod traffic;
mod usage;
mod victim;

use std::mem::ManuallyDrop;
use std::sync::Arc;

use anyhow::{Result, ensure};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::runtime::Runtime;

use self::fleet::Fleet;
use self::options::Options;
use self::run::Run;

fn main() -> Result<()> {
    // Dropping this or the fleet would release millions of entries, on servers that are gone.
    let runtime = ManuallyDrop::new(Runtime::new()?);
    // Cargo adds `--bench`.
    let args: Vec<_> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    match &args[..] {
        [flag] if flag == "--help" => print!("{}", options::USAGE),
        [flag, url, entries] if flag == victim::FLAG => {
            runtime.block_on(victim::main(url, entries.parse()?))?
        }
        _ => runtime.block_on(measure(&Options::parse(&args)?))?,
    }
    Ok(())
}

async fn measure(options: &Options) -> Result<()> {
    // On a cluster, each client has a connection per shard.
    let mut open_files = getrlimit(Resource::Nofile);
    open_files.current = open_files.maximum;
    setrlimit(Resource::Nofile, open_files)?;

    let mut servers = options.deployment.start().await?;
    let fleet = ManuallyDrop::new(Fleet::connect(servers.url(), options).await?);
    println!("{options}\n");
    fleet.write_keys(options.written).await?;
    sizing::fill_and_measure(&fleet, &mut *servers).await?;

    let mut run = Run::start(Arc::clone(&fleet), servers, options).await?;
    let mut violations = Vec::new();
    println!("\n{}", report::HEADER);
    for &event in &options.events {
        let row = run.measure(event).await?;
        println!("{row}");
        violations.extend(row.violations());
        if row.recovery.is_none() {
            break;
        }
    }
    println!(
        "\nThe clients used at most {} MB.",
        usage::peak_bytes()? / 1_000_000
    );
    ensure!(violations.is_empty(), "{}", violations.join("; "));
    Ok(())
}
