//! Checks the configuration that each Redis server reports.

use std::time::{Duration, SystemTime};

use lockwright::Client;
use lockwright::cli_support::reported_time;

use super::finding::Finding;

/// More skew distorts displayed durations and Redlock's fencing tokens.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

pub async fn check(client: &Client) -> Vec<Finding> {
    let requested_at = SystemTime::now();
    let servers = match client.info().await {
        Ok(servers) => servers,
        Err(error) => return vec![Finding::fail(format!("configuration: {error}"))],
    };
    let mut findings = Vec::new();
    for (address, info) in &servers {
        let server_findings = match info {
            Ok(info) => ServerInfo(info).check_all(requested_at),
            Err(error) => vec![Finding::fail(format!("configuration: {error}"))],
        };
        for mut finding in server_findings {
            if servers.len() > 1 {
                finding.text = format!("{address}: {}", finding.text);
            }
            findings.push(finding);
        }
    }
    findings
}

/// A server's reply to `INFO`.
struct ServerInfo<'a>(&'a str);

impl ServerInfo<'_> {
    fn field(&self, name: &str) -> Option<&str> {
        self.0
            .lines()
            .find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':'))
    }

    /// Returns `None` if the field is absent or zero.
    fn nonzero(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok().filter(|&number| number > 0)
    }

    fn check_all(&self, requested_at: SystemTime) -> Vec<Finding> {
        vec![self.version(), self.check_clock(requested_at)]
    }

    fn version(&self) -> Finding {
        Finding::pass(match self.field("valkey_version") {
            Some(version) => format!("version: Valkey {version}"),
            None => format!(
                "version: Redis {}",
                self.field("redis_version").unwrap_or_default()
            ),
        })
    }

    fn check_clock(&self, requested_at: SystemTime) -> Finding {
        let Some(micros) = self.nonzero("server_time_usec") else {
            return Finding::warn("clock: not reported by the server");
        };
        // The server read its clock between the request and now. Skew is the distance from that
        // interval.
        let server_time = reported_time(Duration::from_micros(micros));
        let skew = requested_at
            .duration_since(server_time)
            .or(server_time.duration_since(SystemTime::now()))
            .unwrap_or_default();
        if skew < MAX_CLOCK_SKEW {
            Finding::pass("clock: in sync with this machine")
        } else {
            Finding::fail(format!(
                "clock: differs from this machine by {skew:.0?} \
                 (synchronize both with NTP, slewing rather than stepping)"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn clock_skew_is_reported_but_latency_is_not() {
        let info = ServerInfo("server_time_usec:5000000");
        assert!(info.check_clock(UNIX_EPOCH).ok);
        assert!(!info.check_clock(UNIX_EPOCH + Duration::from_secs(7)).ok);
    }

    #[test]
    fn clock_beyond_the_range_of_system_time_is_reported() {
        let info = ServerInfo("server_time_usec:18446744073709551615");
        assert!(!info.check_clock(UNIX_EPOCH).ok);
    }
}
