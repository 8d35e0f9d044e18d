//! `lockwright release`: force-releases a lock after confirmation.

use std::time::SystemTime;

use lockwright::Client;
use lockwright::cli_support::{Scan, find_lock};

use crate::analysis::{Analyzer, find_standbys};
use crate::exit::{self, CliError, Result};
use crate::holders::{self, RevokeError};
use crate::output::{self, Format};
use crate::table;

/// Force-release a lock
///
/// Shows the holders and asks for confirmation. They are notified immediately, but their work may
/// briefly overlap with the next holder's. A holder that stops, as `run` does, frees its other locks
/// too. Exits with 1 if nothing was released.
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
        match holders::revoke(&client, name, &tickets).await {
            Ok(true) => {
                output::report(&format!("released lock {name:?}"));
                Ok(exit::SUCCESS)
            }
            Ok(false) => Err(not_released("was already released by the listed holders")),
            Err(RevokeError::Lookup(error)) => Err(error.into()),
            Err(RevokeError::Unconfirmed(cause)) => {
                let state = describe_current_holders(&client, name).await;
                let message = format!(
                    "lock {name:?} may or may not have been released: {cause}. {state} (check \
                     `lockwright ls` before you repeat this, because it would release a new holder too)"
                );
                Err(CliError::new(exit::ERROR, message))
            }
        }
    }
}

async fn describe_current_holders(client: &Client, name: &str) -> String {
    let Ok(lock) = find_lock(client, name).await else {
        return "Its current holder is unknown".to_owned();
    };
    let names = Vec::from_iter(lock.iter().flat_map(|it| &it.holders).map(holders::describe));
    match names[..] {
        [] => "It is now free".to_owned(),
        _ => format!("It is now held by {}", names.join(" and ")),
    }
}
