//! The fixtures that use a lockwright `Client`.
//!
//! They are apart from the crate `support`, which observes the library without depending on it.

use std::time::Duration;

pub mod caches;
pub mod clients;
pub mod harness;
pub mod outage;
pub mod virtual_time;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(60 * 60);

type Result<T = ()> = anyhow::Result<T>;
