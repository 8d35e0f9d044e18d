//! Builds the lock that the arguments describe, and waits for it.

use std::collections::BTreeSet;
use std::io::{IsTerminal, stderr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use lockwright::{Client, Guard, Lock, TicketInfo, cli_support};
use tokio::time::{Instant, timeout};

use super::ancestors::{Ancestors, NameGroup};
use super::flock;
use super::held::HeldLocks;
use super::tokens::NameTokens;
use crate::exit::{self, CliError, Result};
use crate::output::{self, CLEAR_LINE, WRAP_OFF, WRAP_ON};
use crate::{duration, holders};

/// A longer lease may be a mistake, and keeps the lock busy long after a crash.
const LONG_LEASE: Duration = Duration::from_secs(60 * 60);

/// Limits how long naming the holder in an error message may delay the exit.
const HOLDER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// How many names a usage error lists.
const MAX_LISTED_NAMES: usize = 5;

#[derive(clap::Args, Clone)]
pub struct LockArgs {
    /// The lock's name. Several need --all-names or --any, and a -- before the command
    ///
    /// --read, --write, --permits, --slot and --every take only one name.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Maximum time to wait for the lock, such as 10 (seconds), 500ms or 1h30m; 0 tries once. By
    /// default, waits indefinitely unless the backend is unavailable for 10s
    ///
    /// Looking up the holder for the message can take a second more.
    #[arg(short, long, visible_alias = "timeout", value_name = "DURATION", value_parser = duration::parse)]
    wait: Option<Duration>,
    /// Try once, like --wait 0. Also spelled --nb
    #[arg(short, long, aliases = ["nb", "nonblocking"], conflicts_with = "wait")]
    nonblock: bool,
    /// The exit code if the lock is busy (flock uses 1)
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = exit::LOCK_BUSY)]
    conflict_exit_code: exit::Code,
    /// Print nothing while waiting or if the lock is busy. Errors and warnings are still printed
    #[arg(short, long)]
    pub quiet: bool,
    /// Acquire in FIFO order (guaranteed only if every client uses a fair lock)
    ///
    /// Combines with any one of -x, --read, --write, --permits and --any, which exclude each other.
    #[arg(long)]
    fair: bool,
    /// Name this job in `ls`, the dashboard and other runs' messages (truncated to 40 bytes)
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// Acquire an exclusive lock, which is the default
    ///
    /// Also spelled -e. It is refused on ZooKeeper and with Redisson, where it would not exclude
    /// Java's readers.
    #[arg(short = 'x', long, short_alias = 'e', group = "kind")]
    pub exclusive: bool,
    /// Acquire a read lock, shared with other readers
    #[arg(short = 's', long, visible_alias = "shared", group = "kind")]
    read: bool,
    /// Acquire a write lock. On ZooKeeper and with Redisson, only this excludes Java's readers
    #[arg(long, group = "kind")]
    write: bool,
    /// Acquire one permit of a semaphore of this size. Every client must use the same size
    #[arg(long, group = "kind", value_name = "NUMBER")]
    permits: Option<u32>,
    /// Acquire whichever of the named locks is available first
    #[arg(long, group = "kind")]
    any: bool,
    /// Acquire all of the named locks, or none
    #[arg(long, conflicts_with = "any")]
    all_names: bool,
}

impl LockArgs {
    /// Refuses a line on which a name could be taken for the command, or the reverse. The author of
    /// `backup ssh host -- reboot` means the `--` for `ssh`, and would reboot this machine.
    pub fn check_names(&self) -> Result<()> {
        let problem = match &self.names[..] {
            [first, second, ..] if !self.any && !self.all_names => format!(
                "expected one name before the first --, got {} (to run {second:?} under the lock, \
                 write `{first} -- {second} ...`, or add --all-names to lock {})",
                self.names.len(),
                self.first_names()
            ),
            _ if (self.any || self.all_names) && !flock::has_separator() => {
                let flag = if self.any { "--any" } else { "--all-names" };
                format!("{flag} needs a -- between the names and the command")
            }
            _ => return Ok(()),
        };
        Err(CliError::new(
            exit::ERROR,
            format!("nothing was run: {problem}"),
        ))
    }

    /// Re-enters the names that an ancestor holds, and then acquires the others.
    pub async fn acquire(&self, client: &Client, ancestors: &Ancestors) -> Result<HeldLocks> {
        if self.names.len() > 1 && (self.read || self.write || self.permits.is_some()) {
            let names = self.quoted_names();
            let message = format!("--read, --write and --permits require one name, got {names}");
            return Err(CliError::new(exit::ERROR, message));
        }
        let mut groups = ancestors.group(client, &self.names).await?;
        if self.any {
            groups.truncate(1);
        }
        let owner = groups.last().expect("a name is required").owner.clone();
        let mut held = HeldLocks {
            guards: Vec::new(),
            tokens: NameTokens::from_env(),
            owner,
        };
        if let Err(error) = self.acquire_groups(client, ancestors, groups, &mut held).await {
            // The process would exit before a release on drop completes.
            let _ = held.unlock().await;
            return Err(error);
        }
        Ok(held)
    }

    async fn acquire_groups(
        &self,
        client: &Client,
        ancestors: &Ancestors,
        groups: Vec<NameGroup>,
        held: &mut HeldLocks,
    ) -> Result<()> {
        let is_exclusive = !self.read && self.permits.is_none();
        for group in groups {
            let args = Self {
                names: group.names,
                ..self.clone()
            };
            let guard = group.owner.scope(args.acquire_guard(client)).await?;
            for name in &args.names {
                if !ancestors.contains(&group.owner) {
                    held.tokens.remove(name);
                }
                if is_exclusive && let Some(token) = guard.token_of(name) {
                    held.tokens.insert_unless_inherited(name, token);
                }
            }
            held.guards.push(guard);
        }
        if held.guards.len() > 1 {
            cli_support::unify_tokens(client, &held.guards).await?;
        }
        Ok(())
    }

    async fn acquire_guard(&self, client: &Client) -> Result<Guard> {
        let progress = ProgressLine::default();
        let mut lock = self.build_lock(client);
        if !self.quiet {
            lock = progress.attach(lock, self.quoted_names());
        }
        let Some(wait) = self.wait_limit() else {
            return Ok(lock.lock().await?);
        };
        if let Some(guard) = lock.try_lock_for(wait).await? {
            return Ok(guard);
        }
        if self.quiet {
            return Err(CliError::silent(self.conflict_exit_code));
        }
        let message = match timeout(HOLDER_LOOKUP_TIMEOUT, self.describe_holders(client)).await {
            Ok(Some(message)) => message,
            _ => format!(
                "could not acquire {} within --wait {wait:?}",
                self.quoted_names()
            ),
        };
        Err(CliError::new(self.conflict_exit_code, message))
    }

    pub fn build_lock(&self, client: &Client) -> Lock {
        let names = self.names.iter().map(String::as_str);
        let lock = match (&self.names[..], self.permits) {
            _ if self.any => client.lock_any(names),
            ([name], Some(permits)) => client.semaphore(name, permits),
            ([name], _) if self.read => client.rw_lock(name).read(),
            ([name], _) if self.write => client.rw_lock(name).write(),
            _ => client.lock_all(names),
        };
        let lock = if self.fair { lock.fair() } else { lock };
        let lock = lock.timeout(self.wait_limit().unwrap_or(Duration::MAX));
        lock.label(self.label.as_deref().unwrap_or_default())
    }

    fn wait_limit(&self) -> Option<Duration> {
        self.wait.or(self.nonblock.then_some(Duration::ZERO))
    }

    /// Names the holders of the first lock that has any. Returns `None` if the lookup fails.
    async fn describe_holders(&self, client: &Client) -> Option<String> {
        for name in &self.names {
            let Some(lock) = cli_support::find_holders(client, name).await.ok()? else {
                continue;
            };
            if lock.is_paused {
                return Some(format!("semaphore {name:?} is paused: its size is 0"));
            }
            if !lock.holders.is_empty() {
                let clients: BTreeSet<_> = lock.holders.iter().map(holder_name).collect();
                let clients = Vec::from_iter(clients).join(", ");
                let left = lock.holders.iter().filter_map(|holder| holder.left).max();
                let hint = left.filter(|left| *left > LONG_LEASE).map(|left| {
                    let left = duration::format(left);
                    format!(", whose lease has {left} left (`lockwright release` ends it sooner)")
                });
                let hint = hint.unwrap_or_default();
                return Some(format!("lock {name:?} is held by {clients}{hint}"));
            }
        }
        None
    }

    fn quoted_names(&self) -> String {
        quote(&self.names)
    }

    /// Quotes the first few names, and counts the rest.
    fn first_names(&self) -> String {
        match self.names.split_at_checked(MAX_LISTED_NAMES) {
            Some((first, rest @ [_, ..])) => format!("{} and {} more", quote(first), rest.len()),
            _ => self.quoted_names(),
        }
    }
}

fn quote(names: &[String]) -> String {
    let quoted: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
    quoted.join(", ")
}

/// Returns the client's name and any label, such as `web-3 (invoice 42)`.
fn holder_name(holder: &TicketInfo) -> String {
    let client = holders::client_name(holder);
    match &holder.label {
        _ if cli_support::is_for_cache(holder) => format!("a cache in {client}"),
        Some(label) => format!("{client} ({})", output::escape_controls(label)),
        None => client,
    }
}

/// Shows the queue position on a terminal, and erases it on drop.
#[derive(Default)]
struct ProgressLine {
    is_shown: Arc<AtomicBool>,
}

impl ProgressLine {
    fn attach(&self, lock: Lock, names: String) -> Lock {
        if !stderr().is_terminal() {
            return lock;
        }
        let is_shown = self.is_shown.clone();
        let started = Instant::now();
        lock.on_wait(move |ahead| {
            is_shown.store(true, Relaxed);
            let seconds = started.elapsed().as_secs();
            let line =
                format!("lockwright: waiting {seconds}s, {ahead} ahead in the queue for {names}");
            output::stderr(&format!("{CLEAR_LINE}{WRAP_OFF}{line}{WRAP_ON}"));
        })
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.is_shown.load(Relaxed) {
            output::stderr(CLEAR_LINE);
        }
    }
}
