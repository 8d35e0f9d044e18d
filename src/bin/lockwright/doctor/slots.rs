//! Finds scheduled jobs that a wrong record has stopped.

use std::time::Duration;

use lockwright::Client;
use lockwright::cli_support::{Feature, supports};
use tokio::time::timeout;

use super::finding::Finding;
use crate::slots::{self, Status};

/// A scan of millions of keys can take longer.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn check(client: &Client) -> Vec<Finding> {
    if !supports(client, Feature::FencedValues) {
        return Vec::new();
    }
    let unchecked = |cause| vec![Finding::warn(format!("slots: not checked: {cause}"))];
    let jobs = match timeout(SCAN_TIMEOUT, slots::list(client, "*")).await {
        Ok(Ok(jobs)) => jobs,
        Ok(Err(error)) => return unchecked(error.to_string()),
        Err(_) => return unchecked("the scan is slow (run `lockwright slots`)".to_owned()),
    };
    let problems = jobs.iter().filter_map(|job| {
        let text = format!("slots: {}", job.advice.as_ref()?);
        Some(match job.status? {
            Status::Future => Finding::fail(text),
            Status::Ahead | Status::Misread => Finding::warn(text),
        })
    });
    let mut findings: Vec<_> = problems.collect();
    if findings.is_empty() {
        let text = format!(
            "slots: no job's record is in the future ({} checked)",
            jobs.len()
        );
        findings.push(Finding::pass(text));
    }
    findings
}
