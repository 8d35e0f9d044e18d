//! The running command: where signals go, and when its work has ended.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::Child;
use tokio::time::{Instant, timeout_at};

use super::process_tree::ProcessTree;
use super::signals;
use crate::output;

/// How long descendants can outlive the command before the wait is reported.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// The processes to which a signal that stops the command is forwarded.
#[derive(Clone, Copy)]
pub enum SignalScope {
    Tree,
    Command,
}

pub struct Job {
    pub tree: ProcessTree,
    scope: SignalScope,
    child: Child,
    started: Instant,
    is_interrupted: bool,
    notice_due: Option<Instant>,
}

impl Job {
    pub fn new(child: Child, mut tree: ProcessTree, scope: SignalScope) -> Self {
        tree.root = child.id();
        Self {
            tree,
            scope,
            child,
            started: Instant::now(),
            is_interrupted: false,
            notice_due: None,
        }
    }

    pub fn forward(&mut self, signal: Signal) {
        if !signals::asks_to_stop(signal) {
            // It would kill the command's helpers.
            self.tree.signal_root(signal);
            return;
        }
        if self.is_interrupted && self.tree.root.is_none() {
            // A shell's background jobs ignore SIGINT and SIGQUIT.
            self.tree.signal(Signal::TERM);
        } else if !signals::was_sent_by_terminal(signal, self.started) {
            match self.scope {
                SignalScope::Command if self.tree.root.is_some() => self.tree.signal_root(signal),
                _ => self.tree.signal(signal),
            }
        }
        self.is_interrupted = true;
    }

    /// Waits for the command. If it was interrupted or killed, also waits for its descendants: a
    /// shell can die while its current step still uses the resource. Cancel safe.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        // The PID can be reused from now on.
        if self.tree.root.take().is_some() {
            self.notice_due = Some(Instant::now() + NOTICE_DELAY);
        }
        if !self.is_interrupted && status.signal().is_none() {
            return Ok(status);
        }
        if let Some(due) = self.notice_due
            && timeout_at(due, self.tree.exited()).await.is_err()
        {
            self.notice_due = None;
            output::report("the lock stays held until the command's descendants have exited");
        }
        self.tree.exited().await;
        Ok(status)
    }
}
