//! Runs the command, and terminates it before the lease expires.

use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep_until};

use super::held::HeldLocks;
use super::job::{Job, SignalScope};
use super::process_tree::ProcessTree;
use super::signals::Signals;
use super::watchdog::Watchdog;
use super::{exit_code, program};
use crate::exit::{self, Result};
use crate::output;

const DEFAULT_MAX_HOLD: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Returns the command's exit code, or [`exit::LOCK_LOST`] if it had to be terminated.
pub async fn supervise(
    mut command: Command,
    locks: &HeldLocks,
    max_hold: Option<Duration>,
    signals: &mut Signals,
    scope: SignalScope,
) -> Result<exit::Code> {
    let hold_deadline = Instant::now() + max_hold.unwrap_or(DEFAULT_MAX_HOLD);
    let tree = ProcessTree::mark(&mut command);
    // Armed first, so that the command never runs unwatched.
    let mut watchdog = Watchdog::spawn(&tree)?;
    watchdog.arm(&tree, locks.remaining()).await;
    let mut job = Job::new(program::spawn(&mut command)?, tree, scope);

    let mut lease = Duration::ZERO;
    loop {
        // Track the longest lease seen, because the first lease after a handoff is short.
        lease = lease.max(locks.remaining());
        // Reserve a tenth of the lease for SIGKILL to take effect on a busy machine.
        let grace = locks.remaining().saturating_sub(lease / 10);

        if let Some(reason) = termination_reason(locks, lease, hold_deadline) {
            let (name, seconds) = (locks.name(), grace.as_secs());
            let action = match seconds {
                0 => "terminating the command".to_owned(),
                _ => format!("terminating the command (SIGKILL in {seconds}s)"),
            };
            output::report(&format!("lock {name:?} {reason}: {action}"));
            tokio::select! {
                biased;
                () = job.tree.terminate(Instant::now() + grace) => {}
                // The grace period is safe only while the lock is held.
                () = locks.lost() => job.tree.terminate(Instant::now()).await,
            }
            return Ok(exit::LOCK_LOST);
        }

        watchdog.arm(&job.tree, grace).await;
        let next_check = hold_deadline.min(Instant::now() + lease / 30);
        tokio::select! {
            // A pending signal decides whether the job ends with the command.
            biased;
            signal = signals.recv() => job.forward(signal),
            status = job.wait() => return Ok(exit_code::from_status(status?)),
            () = locks.lost() => {}
            () = sleep_until(next_check) => {}
        }
    }
}

fn termination_reason(
    locks: &HeldLocks,
    lease: Duration,
    hold_deadline: Instant,
) -> Option<&'static str> {
    // Renewal starts with two thirds of the lease left, so one third means that it keeps failing.
    if locks.remaining() > lease / 3 {
        (Instant::now() >= hold_deadline).then_some("was held longer than --max-hold")
    } else if locks.is_held() {
        Some("could not be renewed and is about to be lost")
    } else {
        Some("was lost (its lease expired, it was force-released, or the backend lost data)")
    }
}
