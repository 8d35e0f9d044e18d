//! The `lockwright` command-line tool. It uses the library's public API and `cli_support`.
//!
//! Each subcommand is a module with its arguments and an `execute` function that returns the exit
//! code. Doc comments on the argument types are the `--help` text, and the reference for
//! options. `docs/cli.md` has the rest.

#![cfg_attr(
    not(any(target_os = "linux", target_os = "android")),
    allow(dead_code, reason = "only `run` uses some shared items")
)]

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use exit::Result;
use output::Format;
#[cfg(any(target_os = "linux", target_os = "android"))]
use run::Run;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
use run_unsupported::Run;

mod analysis;
mod backend;
mod batches;
mod caches;
mod dashboard;
mod doctor;
mod duration;
mod exit;
mod generate;
mod holders;
mod lineage;
mod ls;
mod output;
mod release;
#[cfg(any(target_os = "linux", target_os = "android"))]
mod run;
#[cfg(any(test, not(any(target_os = "linux", target_os = "android"))))]
mod run_unsupported;
mod slots;
mod table;
mod usage;

/// Run commands under distributed locks, and inspect or release locks
#[derive(Parser)]
#[command(name = "lockwright", version, max_term_width = 100)]
struct Cli {
    #[command(flatten)]
    backend: backend::BackendArgs,
    /// Print JSON (ls, release, slots, reset-slot and doctor)
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Run(Box<Run>),
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    #[command(visible_alias = "unlock")]
    Release(release::Release),
    Slots(slots::Slots),
    ResetSlot(slots::ResetSlot),
    /// Check the backend's latency, permissions and configuration
    ///
    /// Exercises every operation that the backend supports. Exits with 1 if a check fails; warnings
    /// do not affect the exit code.
    ///
    /// Fails if an operation is rejected, gives a wrong result or takes over 12s, if a listing is
    /// rejected or misses a held lock, if waking a waiter takes 750ms (which indicates lost
    /// notifications), or if a job's record is in the future. On a cluster, the operations may not
    /// reach every shard. On PostgreSQL, lost notifications are only a warning, because a busy
    /// transaction pooler looks the same.
    ///
    /// Warns if the median round trip takes 20ms, waking a waiter 50ms or a listing over 12s, if
    /// `lease` or `unavailable_after` is 1000 or more without a unit, or if a job's record is ahead
    /// or misread, or the records cannot be scanned. That scan takes at most 5s.
    ///
    /// On Redis, it also fails if the server can evict held locks. That takes a memory limit, and a
    /// maxmemory-policy of allkeys-*, or of volatile-* on Redlock and redisson://. With
    /// allow_eviction=true, it only warns of that. It fails too if over 90% of maxmemory is used under
    /// noeviction, the last RDB or AOF write failed, the server's clock is off by a second or more, or
    /// Sentinel or a cluster promotes a replica after less than 3s. On Redlock and redisson://, it warns of
    /// replicas, and fails if there are two or more and no min-replicas-to-write.
    ///
    /// On Redis, it also warns if AOF is off, or the server hides its replicas, its eviction policy or
    /// its clock.
    /// It warns that a loss of data can go unnoticed if the server's identity is hidden or
    /// differs between two connections, or if scripts cannot notice a flush. Except on Redlock, it
    /// warns if a scan of at most 5s finds Redisson's locks, which native keys do not exclude.
    /// Without the permission +hscan, it sees only their queue, token and reader keys.
    Doctor,
    Dashboard(dashboard::Dashboard),
    /// Print a shell completion script
    Completions {
        /// The shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Generate the man pages
    Man {
        /// Output directory, such as ~/.local/share/man/man1
        directory: PathBuf,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    run::watchdog::run_if_invoked().await;

    let cli = match parse_arguments() {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() => {
            #[cfg(any(target_os = "linux", target_os = "android"))]
            let tip = run::flock::separator_tip(Cli::command());
            #[cfg(not(any(target_os = "linux", target_os = "android")))]
            let tip = None;
            usage::report(error, tip);
            return ExitCode::from(exit::ERROR);
        }
        // clap also reports --help and --version as errors.
        Err(help) => {
            let _ = help.print();
            return ExitCode::from(exit::SUCCESS);
        }
    };
    let code = execute(cli).await.unwrap_or_else(|error| {
        if let Some(message) = &error.message {
            output::report(message);
        }
        error.code
    });
    ExitCode::from(code)
}

fn parse_arguments() -> Result<Cli, clap::Error> {
    let cli = Cli::command();
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let cli = run::flock::adapt(cli);
    Cli::from_arg_matches(&cli.try_get_matches()?)
}

async fn execute(cli: Cli) -> Result<exit::Code> {
    let url = cli.backend.url();
    let format = if cli.json { Format::Json } else { Format::Text };
    let warnings = cli.backend.warnings();
    if !matches!(cli.command, Command::Doctor) {
        warnings.iter().for_each(|warning| output::report(warning));
    }
    match cli.command {
        Command::Run(run) => run.execute(&url?).await,
        Command::Ls(ls) => ls.execute(&url?, format).await,
        Command::Release(release) => release.execute(&url?, format).await,
        Command::Slots(slots) => slots.execute(&url?, format).await,
        Command::ResetSlot(reset) => reset.execute(&url?, format).await,
        Command::Doctor => doctor::execute(&url?, warnings, format).await,
        Command::Dashboard(dashboard) => dashboard.execute(&url?).await,
        Command::Completions { shell } => Ok(generate::completions(Cli::command(), shell)),
        Command::Man { directory } => generate::man_pages(Cli::command(), &directory),
    }
}
