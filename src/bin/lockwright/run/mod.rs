//! `lockwright run`: holds locks while a command runs.
//!
//! Invariant: the command and its descendants are terminated before the lease can expire.
//! [`supervisor`] enforces this, and a separate [`watchdog`] process takes over if this one is
//! killed or stopped. Start reading at [`Run::execute`].

use std::ffi::OsString;
use std::time::Duration;

use lockwright::cli_support::{Feature, Slot, backend_name, on_takeover, supports};
use lockwright::{Client, LockError};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::exit::{self, CliError, Result};
use crate::slots::SlotDate;
use crate::{duration, holders, output};
use acquire::LockArgs;
use ancestors::Ancestors;
use held::HeldLocks;
use job::SignalScope;
use signals::Signals;
use slot::{Schedule, SlotArgs};

mod acquire;
mod ancestors;
mod exit_code;
pub mod flock;
mod held;
mod job;
mod process_tree;
mod program;
mod signals;
mod slot;
mod supervisor;
mod tokens;
pub mod watchdog;

/// The library's limit for a kept hold.
const MAX_KEEP: Duration = Duration::from_secs(24 * 60 * 60);
/// A release cannot be interrupted before this delay, because the Ctrl-C that ended the command
/// may still be pending for this process.
const SLOW_RELEASE_DELAY: Duration = Duration::from_secs(1);
/// How long a release can delay the exit after SIGTERM. Docker sends SIGKILL after 10 s.
const RELEASE_AFTER_SIGTERM: Duration = Duration::from_secs(5);

/// Run a command while holding one or more locks
///
/// The locks are released when the command exits, even if it leaves background processes running.
/// SIGHUP, SIGINT, SIGQUIT and SIGTERM also go to its descendants, and the locks then stay held
/// until all of them have exited. With --keep, --slot or --every, such a run counts as failed, even
/// if the command exits with 0.
///
/// The locks also wait for the descendants if any other signal kills the command, but not beyond
/// --max-hold. One of those four signals within 0.1s after the command exits still counts as an
/// interruption, and a repeated one after that exit sends SIGTERM to the remaining processes. After
/// SIGTERM, the backend has at most 5s to confirm the release. Recording a slot, or --keep, can
/// take up to a lease before that.
///
/// SIGUSR1 and SIGUSR2 go only to the command, because they would kill its helpers. Any of the six
/// signals ends a wait for the lock. A signal that the terminal has already sent is not forwarded,
/// and one that is ignored at startup, as under nohup, stays ignored.
///
/// If a lock is about to be lost, the command and its descendants receive SIGTERM, and then SIGKILL
/// before the lease expires. Processes of other users cannot be signalled. Requires Linux.
///
/// The command's environment contains LOCKWRIGHT_URL, LOCKWRIGHT_NAME, LOCKWRIGHT_TOKEN (the
/// fencing token), LOCKWRIGHT_TOKENS (one per name, as JSON) and LOCKWRIGHT_OWNER.
/// A nested `lockwright run` re-enters the locks held here, except on etcd and ZooKeeper.
///
/// Exits with the command's exit code, or with 123 (lock lost or --max-hold exceeded), 124 (lock
/// not acquired within --wait), 125 (usage or backend error, or a wrong slot or record), 126
/// (command not executable), 127 (command not found) or 128+N (terminated by signal N).
#[derive(clap::Args)]
#[command(
    override_usage = "lockwright run [OPTIONS] NAME [--] COMMAND [ARGUMENT]...
       lockwright run [OPTIONS] NAME -c SCRIPT
       lockwright run [OPTIONS] --all-names|--any NAME... -- COMMAND [ARGUMENT]..."
)]
pub struct Run {
    #[command(flatten)]
    lock: LockArgs,
    #[command(flatten)]
    slot: SlotArgs,
    /// The program to run, and its arguments. A script without #! runs in /bin/sh
    #[arg(
        last = true,
        required_unless_present = "script",
        value_name = "COMMAND"
    )]
    command: Vec<OsString>,
    /// Run this with $SHELL -c, or else /bin/sh -c
    #[arg(short = 'c', long = "command", conflicts_with = "command")]
    script: Option<OsString>,
    /// If the command succeeds, keep the lock held for this long (at most 24h)
    #[arg(long, value_name = "DURATION", value_parser = parse_keep)]
    keep: Option<Duration>,
    /// Terminate the command after this long: SIGTERM first, and SIGKILL up to one lease later
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    max_hold: Option<Duration>,
    /// Forward signals only to the command, so that it can let its children finish. Its exit code
    /// then decides whether an interrupted run counts as completed
    #[arg(long)]
    signal_command_only: bool,
}

/// The outcome of the wait for the locks.
enum Admission {
    Run(HeldLocks, Option<Box<Slot>>),
    /// The slot is completed. Has the notice for the user.
    Skip(String),
}

impl Run {
    pub async fn execute(self, url: &str) -> Result<exit::Code> {
        self.lock.check_names()?;
        let scheduled = self.slot.date()?;
        let mut signals = Signals::install()?;
        let client = tokio::select! {
            client = Client::connect(url) => client?,
            signal = signals.recv() => return Ok(exit_code::from_signal(signal)),
        };
        self.check_support(&client)?;
        on_takeover(&client, report_takeover);

        let ancestors = Ancestors::from_env();
        let admission = tokio::select! {
            admission = self.acquire_if_due(&client, &ancestors, scheduled) => admission?,
            signal = signals.recv() => {
                // Leave the queue before exiting, unless a second signal arrives.
                tokio::select! {
                    () = client.close() => {}
                    _ = signals.recv() => {}
                }
                return Ok(exit_code::from_signal(signal));
            }
        };
        let (locks, slot) = match admission {
            Admission::Run(locks, slot) => (locks, slot),
            Admission::Skip(notice) => {
                if !self.lock.quiet {
                    output::report(&notice);
                }
                return Ok(self.slot.skip_exit_code);
            }
        };

        let words = self.script.as_ref().map_or(self.command.clone(), flock::shell_command);
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .env("LOCKWRIGHT_URL", url)
            .env("LOCKWRIGHT_NAME", locks.name())
            .env("LOCKWRIGHT_TOKEN", locks.token().to_string());
        locks.tokens.export(&mut command);
        ancestors.export(&locks.owner, &mut command);
        let scope = if self.signal_command_only {
            SignalScope::Command
        } else {
            SignalScope::Tree
        };
        let mut outcome =
            supervisor::supervise(command, &locks, self.max_hold, &mut signals, scope).await;
        // Many programs exit with 0 when they are told to stop, whatever they have left undone.
        if matches!(outcome, Ok(exit::SUCCESS))
            && (slot.is_some() || self.keep.is_some())
            && !self.signal_command_only
            && let Some(signal) = signals.interruption().await
        {
            let message = "the command was interrupted, so it does not count as completed";
            outcome = Err(CliError::new(exit_code::from_signal(signal), message));
        }

        let release_limit = signals.has_seen_sigterm().then_some(RELEASE_AFTER_SIGTERM);
        let interrupted = async {
            sleep(SLOW_RELEASE_DELAY).await;
            output::report(
                "waiting for the backend: the lock stays held until it replies or the lease expires",
            );
            signals.recv().await
        };
        tokio::select! {
            outcome = self.finish(locks, slot, outcome, release_limit) => outcome,
            signal = interrupted => Ok(exit_code::from_signal(signal)),
        }
    }

    /// Rejects what would otherwise fail after the command has run. Acquiring checks the rest.
    fn check_support(&self, client: &Client) -> Result<()> {
        if self.keep.is_some() && !supports(client, Feature::KeptHolds) {
            let message = format!(
                "the {} backend does not support --keep (have the command record that it ran)",
                backend_name(client)
            );
            return Err(CliError::new(exit::ERROR, message));
        }
        let has_separate_readers =
            supports(client, Feature::SeparateKinds) || backend_name(client) == "Redisson";
        if self.lock.exclusive && has_separate_readers {
            let message = format!(
                "-x is ambiguous on the {} backend, where a plain lock does not exclude \
                 Java's readers (use --write to exclude --read, or else omit -x)",
                backend_name(client)
            );
            return Err(CliError::new(exit::ERROR, message));
        }
        Ok(())
    }

    /// Checks the slot, if there is one, before and after the wait for the lock.
    async fn acquire_if_due(
        &self,
        client: &Client,
        ancestors: &Ancestors,
        scheduled: Option<SlotDate>,
    ) -> Result<Admission> {
        let Some(date) = scheduled else {
            return Ok(Admission::Run(
                self.lock.acquire(client, ancestors).await?,
                None,
            ));
        };
        let mut schedule = Schedule::new(&self.lock.build_lock(client), date).await?;
        if let Some(skip) = schedule.slot.check().await? {
            return schedule.explain(skip).map(Admission::Skip);
        }
        let locks = self.lock.acquire(client, ancestors).await?;
        let refusal = if ancestors.is_shared(&locks.owner) {
            let message = "--slot and --every need a lock that no other process can enter \
                (use a name that no enclosing run holds, and do not set LOCKWRIGHT_OWNER)";
            Err(CliError::new(exit::ERROR, message))
        } else {
            match schedule.check_as_holder().await {
                Ok(None) => {
                    schedule.warning().inspect(|warning| output::report(warning));
                    return Ok(Admission::Run(locks, Some(Box::new(schedule.slot))));
                }
                Ok(Some(skip)) => schedule.explain(skip).map(Admission::Skip),
                Err(error) => Err(error.into()),
            }
        };
        // No command has run, so a loss does not matter.
        let _ = locks.unlock().await;
        refusal
    }

    /// Records a successful command in its slot, and then gives up the locks.
    async fn finish(
        &self,
        locks: HeldLocks,
        slot: Option<Box<Slot>>,
        mut outcome: Result<exit::Code>,
        release_limit: Option<Duration>,
    ) -> Result<exit::Code> {
        if let (Some(slot), Ok(exit::SUCCESS)) = (slot, &outcome)
            && let Err(error) = slot.complete(locks.token(), locks.remaining()).await
        {
            let code = match error {
                LockError::Lost => exit::LOCK_LOST,
                _ => exit::ERROR,
            };
            let message = format!("the command succeeded, but its slot may run again: {error}");
            outcome = Err(CliError::new(code, message));
        }
        self.release_or_keep(locks, outcome, release_limit).await
    }

    /// Returns the command's outcome, unless the lock turns out to have been lost.
    async fn release_or_keep(
        &self,
        locks: HeldLocks,
        outcome: Result<exit::Code>,
        release_limit: Option<Duration>,
    ) -> Result<exit::Code> {
        let name = locks.name();
        let released = match (self.keep, &outcome, release_limit) {
            (Some(duration), Ok(exit::SUCCESS), _) => locks.keep_for(duration).await,
            (_, _, Some(limit)) => {
                let so_far = locks.is_held().then_some(()).ok_or(LockError::Lost);
                timeout(limit, locks.unlock()).await.unwrap_or(so_far)
            }
            _ => locks.unlock().await,
        };
        let code = outcome?;
        match released {
            Err(error @ LockError::Refused(_)) => Err(error.into()),
            Err(_) if code != exit::LOCK_LOST => Err(CliError::new(
                exit::LOCK_LOST,
                format!(
                    "lock {name:?} was lost: the command may have overlapped with another holder"
                ),
            )),
            _ => Ok(code),
        }
    }
}

fn report_takeover(lock: &str, holder: &str) {
    output::report(&format!(
        "took over lock {lock:?} from {}, whose lease expired: its work may be unfinished",
        holders::name_in(holder)
    ));
}

fn parse_keep(text: &str) -> Result<Duration, &'static str> {
    let duration = duration::parse(text)?;
    if duration > MAX_KEEP {
        return Err("a lock can be kept for at most 24h");
    }
    Ok(duration)
}
