//! End-to-end tests of the `lockwright` binary, with real processes, signals, a pseudo-terminal
//! and a browser. There is one module per subcommand; `harness` has the fixtures.

use std::time::Duration;

mod harness;

mod batches;
mod dashboard;
mod dashboard_access;
mod dashboard_jobs;
mod dashboard_phone;
mod dashboard_release;
mod dead_hosts;
mod deadlocks;
mod doctor;
mod generate;
mod ls;
mod notices;
mod optional_reads;
mod options;
mod output;
mod overdue_alert;
mod release;
mod run;
mod run_descendants;
mod run_flock;
mod run_jobs;
mod run_service;
mod runners;
mod slots;
mod standbys;

const MILLI: Duration = Duration::from_millis(1);

type Result<T = ()> = anyhow::Result<T>;
