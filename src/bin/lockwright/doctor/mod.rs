//! `lockwright doctor`: exercises the backend's [`operations`], measures [`latency`], and checks
//! each [`server`]'s configuration and the records of [`slots`].
//!
//! An operation is reported as working only after it has run. Checks write only to names that start
//! with `lockwright-doctor`, so they are safe on a live backend. Start reading at [`execute`].

use lockwright::{Client, cli_support};

use crate::exit::{self, Result};
use crate::output::{self, Format};
use finding::Finding;
use self_test::SelfTest;

mod finding;
mod latency;
mod operations;
mod self_test;
mod server;
mod slots;

/// Reports `warnings`, which are about the settings, among the findings.
pub async fn execute(url: &str, warnings: Vec<String>, format: Format) -> Result<exit::Code> {
    let connect = || cli_support::inspecting(Client::connect(url));
    let holder = cli_support::fail_fast(connect()).await?;
    let other = connect().await?;

    let mut findings = operations::check(&holder, &other).await;
    if findings.iter().all(|finding| finding.ok) {
        findings.push(latency::check(SelfTest::new(&holder, &other)).await);
    }
    findings.extend(server::check(&holder).await);
    match cli_support::diagnose(&holder).await {
        Ok(checks) => findings.extend(checks.into_iter().map(Finding::from)),
        Err(error) => findings.push(Finding::fail(format!("configuration: {error}"))),
    }
    findings.extend(warnings.into_iter().map(Finding::warn));
    findings.extend(slots::check(&holder).await);

    match format {
        Format::Json => output::json(&findings),
        Format::Text => {
            for finding in &findings {
                output::stdout(&format!("{finding}\n"));
            }
        }
    }
    tokio::join!(holder.close(), other.close());
    let has_failure = findings.iter().any(|finding| !finding.ok);
    Ok(if has_failure {
        exit::FAILURE
    } else {
        exit::SUCCESS
    })
}
