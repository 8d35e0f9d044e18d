//! `lockwright release`: force-releases a lock after confirmation.

use std::time::SystemTime;

use lockwright::Client;
use lockwright::cli_support::{Scan, find_lock};

use crate::analysis::{Analyzer, find_standbys};
use crate::exit::{self, CliError, Result};
use crate::output::{self, Format};
use crate::{holders, table};

/// Force-release a lock
///
/// Shows the holders and asks for confirmation. They are notified immediately, but their work may
/// briefly overlap with the next holder's. Exits with 1 if nothing was released.
///
/// This command reads only the named lock, so --json can report a deadlocked lock as `stalled`.
#[derive(clap::Args)]
pub struct Release {
    /// The exact lock name (not a pattern)
    name: String,
    /// Do not ask for confirmation. Required if stdin is not a terminal
    #[arg(long)]
    yes: bool,
}

impl Release {
    pub async fn execute(self, url: &str, format: Format) -> Result<exit::Code> {
        let name = &self.name;
        let not_released = |reason| CliError::new(exit::FAILURE, format!("lock {name:?} {reason}"));

        let client = Client::connect(url).await?;
        let lock = find_lock(&client, name)
            .await?
            .filter(|lock| !lock.holders.is_empty())
            .ok_or_else(|| not_released("is not held"))?;
        let scan = Scan {
            locks: vec![lock.clone()],
            waits: Vec::new(),
        };
        let mut analysis = Analyzer::default().analyze(scan, SystemTime::now());
        match format {
            Format::Text => output::stdout(&table::render_lock(&analysis.reports[0])),
            Format::Json => {
                find_standbys(&client, &mut analysis.reports).await;
                output::json(&analysis.reports);
            }
        }
        let question = "Release this lock? Its holders may briefly overlap with the next one.";
        if !self.yes && !output::confirm(question)? {
            return Err(not_released("was not released: cancelled"));
        }

        let tickets: Vec<_> = lock.holders.into_iter().map(|holder| holder.ticket).collect();
        if !holders::revoke(&client, name, &tickets).await? {
            return Err(not_released("was already released by the listed holders"));
        }
        output::report(&format!("released lock {name:?}"));
        Ok(exit::SUCCESS)
    }
}
