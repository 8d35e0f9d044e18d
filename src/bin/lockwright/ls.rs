//! `lockwright ls`: lists holders and waiters.

use std::collections::{HashMap, HashSet};
use std::io::{IsTerminal, stdout};
use std::time::{Duration, SystemTime};

use lockwright::{Client, LockError, LockInfo, cli_support};
use tokio::time::{sleep, timeout};

use crate::analysis::{self, Analysis, Analyzer, OPTIONAL_READ_TIMEOUT, Status};
use crate::exit::{self, CliError, Result};
use crate::output::{self, CLEAR_SCREEN, Format, WRAP_OFF, WRAP_ON};
use crate::table::Batches;
use crate::{backend, table};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(500);

/// List locks with their holders and waiters
///
/// Reports deadlocks, unresponsive holders and stalled queues. Exits with 1 if no lock matches.
///
/// To see whether a holder renews, this may watch it for 8s. Passing your clients' --lease avoids
/// that wait.
///
/// For bare guards, the search for deadlocks relies on the task or label of each ticket. So it can
/// miss a cycle, or report a false one that the log does not confirm. A distinct label for each job
/// prevents both errors.
///
/// A cache's entries share one row, and its `lockwright:volume:*` and `lockwright:cache:*` locks
/// are omitted, unless they have waiters. On Redlock, etcd and ZooKeeper, where entries look like
/// read locks, 100 or more with the same prefix up to a colon share a row.
///
/// In a terminal, four or more exclusive locks with the same holder and prefix, as from one
/// `write_all`, also share a row. Pass that row's pattern to list each of them.
#[derive(clap::Args)]
pub struct Ls {
    /// Show only locks whose names match, such as 'order:*'
    #[arg(default_value = "*")]
    pattern: String,
    /// Refresh the list every second
    ///
    /// With --json, each refresh is one line. On Windows, listings are appended instead of redrawn.
    #[arg(long)]
    watch: bool,
}

impl Ls {
    pub async fn execute(self, url: &str, format: Format) -> Result<exit::Code> {
        let client = lockwright::cli_support::inspecting(Client::connect(url)).await?;
        let analyzer = &mut Analyzer::default();
        if self.watch {
            loop {
                self.refresh(&client, analyzer, format).await?;
                sleep(REFRESH_INTERVAL).await;
            }
        }
        let mut analysis = self.scan_until_conclusive(&client, analyzer).await?;
        analysis::find_standbys(&client, &mut analysis.reports).await;
        if analysis.reports.is_empty() && format == Format::Text {
            let place = backend::describe_namespace(url)?;
            let message = format!("no active lock matches {:?} in {place}", self.pattern);
            return Err(CliError::new(exit::FAILURE, message));
        }
        table::print(&analysis, format, self.batches());
        Ok(if analysis.reports.is_empty() {
            exit::FAILURE
        } else {
            exit::SUCCESS
        })
    }

    /// A script that searches the output has to find every name.
    fn batches(&self) -> Batches {
        if self.pattern == "*" && stdout().is_terminal() {
            Batches::Folded
        } else {
            Batches::Listed
        }
    }

    async fn scan(&self, client: &Client, analyzer: &mut Analyzer) -> Result<Analysis, LockError> {
        let mut scan = cli_support::scan(client, &self.pattern).await?;
        let names: HashSet<_> = scan.locks.iter().map(|lock| lock.name.clone()).collect();
        // A cycle can lead through locks that do not match, if the ACL allows reading them.
        if self.pattern != "*" && self.may_be_in_cycle(client, &scan.locks).await {
            // A large keyspace takes long to scan, so this has no limit while the server replies.
            let all = optional(cli_support::scan(client, "*").await);
            scan.locks.extend(all.locks.into_iter().filter(|it| !names.contains(&it.name)));
            scan.waits = all.waits;
        }
        let mut analysis = analyzer.analyze(scan, SystemTime::now());
        analysis.reports.retain(|report| names.contains(&report.lock.name));
        analysis
            .deadlocks
            .retain(|it| it.cycle.iter().any(|step| names.contains(&step.holds)));
        Ok(analysis)
    }

    /// A task that waits within its client is in no queue. For one name, this needs no scan.
    async fn may_be_in_cycle(&self, client: &Client, locks: &[LockInfo]) -> bool {
        if locks.iter().any(|lock| !lock.waiters.is_empty()) {
            return true;
        }
        let now = SystemTime::now();
        if !locks.iter().any(|lock| analysis::may_have_nested_wait(lock, now)) {
            return false;
        }
        if self.pattern.contains('*') {
            return optional(cli_support::any_has_nested_wait(client, locks).await);
        }
        let read = cli_support::has_nested_wait(client, &self.pattern);
        timeout(OPTIONAL_READ_TIMEOUT, read)
            .await
            .map_or_else(|_| skip_search(), optional)
    }

    /// Watches each suspect holder until it renews, leaves or proves unresponsive. That takes at
    /// most half of its remaining lease.
    async fn scan_until_conclusive(
        &self,
        client: &Client,
        analyzer: &mut Analyzer,
    ) -> Result<Analysis, LockError> {
        let mut analysis = self.scan(client, analyzer).await?;
        let usual_lease = cli_support::lease(client);
        let mut suspects: HashMap<_, _> =
            analysis::suspects(&analysis.reports, usual_lease, SystemTime::now())
                .map(|holder| (holder.ticket.clone(), holder.left))
                .collect();
        while !suspects.is_empty() {
            sleep(CONFIRMATION_INTERVAL).await;
            analysis = self.scan(client, analyzer).await?;
            suspects = analysis
                .reports
                .iter()
                .filter(|report| matches!(report.status, None | Some(Status::Stalled)))
                .flat_map(|report| &report.lock.holders)
                .filter(|it| suspects.get(&it.ticket).is_some_and(|left| it.left < *left))
                .map(|holder| (holder.ticket.clone(), holder.left))
                .collect();
        }
        Ok(analysis)
    }

    /// Redraws a terminal, where backend errors are displayed, or appends to a pipe, where they
    /// are fatal.
    async fn refresh(
        &self,
        client: &Client,
        analyzer: &mut Analyzer,
        format: Format,
    ) -> Result<()> {
        let mut locks = self.scan(client, analyzer).await;
        if let Ok(analysis) = &mut locks {
            analysis::find_standbys(client, &mut analysis.reports).await;
        }
        match output::terminal_height() {
            Some(height) if format == Format::Text => {
                let text = match locks {
                    Ok(locks) => table::render(&locks, self.batches()),
                    Err(error) => output::escape_controls(&error.to_string()) + "\n",
                };
                let text = truncate_to_height(text, height);
                output::stdout(&format!("{CLEAR_SCREEN}{WRAP_OFF}{text}{WRAP_ON}"));
            }
            _ => table::print(&locks?, format, self.batches()),
        }
        Ok(())
    }
}

/// A listing succeeds even if a read of its search for deadlocks fails.
fn optional<T: Default>(read: Result<T, LockError>) -> T {
    match read {
        Err(LockError::Unavailable(_)) => skip_search(),
        read => read.unwrap_or_default(),
    }
}

fn skip_search<T: Default>() -> T {
    output::report("warning: the search for deadlocks was skipped, because a server did not reply");
    T::default()
}

fn truncate_to_height(text: String, height: u16) -> String {
    let available = usize::from(height.max(3)) - 1; // the cursor takes the last row
    let total = text.lines().count();
    if total <= available {
        return text;
    }
    let shown = available - 1;
    let visible: String = text.split_inclusive('\n').take(shown).collect();
    format!("{visible}and {} more\n", total - shown)
}
