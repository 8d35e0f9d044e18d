//! Decides which server is the primary, from what each Sentinel reports. It does no I/O.
//!
//! Sentinels order failovers by an epoch, but the documented ACL does not allow reading it. A report
//! is therefore judged by how many Sentinels share it, and by whether it has changed:
//!
//! | When | The client |
//! |---|---|
//! | A Sentinel replaces the client's primary with another server | Moves there. The others may not know yet |
//! | It does so after a failure, while a majority confirms the primary | Stays. That Sentinel may have restarted with an old configuration |
//! | A new report gives another server a majority | Moves there |
//! | It has to connect for another reason | Uses the majority's server. Without a majority, it tries each reported server in turn, except the one that it last saw deposed |

use crate::backend::redis::config::Address;
use crate::protocol::{BackendError, Result};

pub struct Reports {
    sentinels: Vec<Report>,
    /// The server that the client uses, or has to move to.
    primary: Option<Address>,
    deposed: Option<Address>,
    must_move: bool,
}

#[derive(Clone, Default)]
struct Report {
    /// Outlasts a failure, so that a failover during that time shows as a change.
    address: Option<Address>,
    /// Why the latest query has failed.
    failure: Option<BackendError>,
}

impl Reports {
    pub fn new(sentinels: usize) -> Self {
        Self {
            sentinels: vec![Report::default(); sentinels],
            primary: None,
            deposed: None,
            must_move: false,
        }
    }

    pub fn record(&mut self, sentinel: usize, reply: Result<Address>) {
        if reply.as_ref().is_ok_and(|address| self.is_outvoted(sentinel, address)) {
            return;
        }
        let report = &mut self.sentinels[sentinel];
        report.failure = reply.clone().err();
        let Ok(address) = reply else {
            return;
        };
        let previous = report.address.replace(address.clone());
        let Some(primary) = self.primary.as_ref().filter(|primary| **primary != address) else {
            return;
        };
        let is_new = previous.as_ref() != Some(&address);
        if previous.as_ref() == Some(primary) || is_new && self.majority() == Some(&address) {
            self.deposed = self.primary.replace(address);
            self.must_move = true;
        }
    }

    /// Such a Sentinel still counts as failing, so each of its later reports is judged again.
    fn is_outvoted(&self, sentinel: usize, address: &Address) -> bool {
        let confirmed = self.majority().filter(|it| Some(*it) == self.primary.as_ref());
        self.sentinels[sentinel].failure.is_some() && confirmed.is_some_and(|it| it != address)
    }

    pub fn must_move(&self) -> bool {
        self.must_move
    }

    /// Returns the server for the next connection.
    pub fn candidate(&self) -> Option<&Address> {
        if self.must_move {
            return self.primary.as_ref();
        }
        let eligible = || self.current().filter(|it| Some(*it) != self.deposed.as_ref());
        let next = || eligible().filter(|it| Some(*it) > self.primary.as_ref()).min();
        self.majority().or_else(next).or_else(|| eligible().min())
    }

    /// Makes the [candidate](Self::candidate) the primary.
    pub fn choose(&mut self) -> Option<Address> {
        let address = self.candidate()?.clone();
        (self.primary, self.must_move) = (Some(address.clone()), false);
        Some(address)
    }

    /// Returns whether the Sentinels that have not replied yet make no difference.
    pub fn is_conclusive(&self) -> bool {
        let is_known = |report: &Report| report.address.is_some() || report.failure.is_some();
        self.must_move || self.majority().is_some() || self.sentinels.iter().all(is_known)
    }

    /// Explains why there is no candidate. A refusal comes first, because it has a remedy.
    pub fn failure(&self) -> Option<BackendError> {
        let failures = self.sentinels.iter().filter_map(|report| report.failure.as_ref());
        failures
            .min_by_key(|error| matches!(error, BackendError::Transient(_)))
            .cloned()
    }

    fn current(&self) -> impl Iterator<Item = &Address> {
        let responding = self.sentinels.iter().filter(|report| report.failure.is_none());
        responding.filter_map(|report| report.address.as_ref())
    }

    fn majority(&self) -> Option<&Address> {
        let votes = |address: &Address| self.current().filter(|it| *it == address).count();
        self.current().find(|address| votes(address) > self.sentinels.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::HostPort;

    fn server(host: &str) -> Address {
        let host = host.to_owned();
        Address::Tcp(HostPort { host, port: 6379 })
    }

    /// Records a reply from each Sentinel. `-` is a failure, and `.` is no reply.
    fn record(reports: &mut Reports, replies: [&str; 3]) {
        for (sentinel, reply) in replies.into_iter().enumerate() {
            match reply {
                "." => {}
                "-" => reports.record(sentinel, Err(BackendError::transient("down"))),
                host => reports.record(sentinel, Ok(server(host))),
            }
        }
    }

    fn connected_to_a(replies: [&str; 3]) -> Reports {
        let mut reports = Reports::new(3);
        record(&mut reports, replies);
        assert_eq!(reports.choose(), Some(server("a")));
        reports
    }

    #[test]
    fn one_announcement_outweighs_sentinels_that_lag() {
        let mut reports = connected_to_a(["a", "a", "a"]);
        record(&mut reports, ["a", "b", "a"]);
        assert!(reports.must_move());
        assert_eq!(reports.choose(), Some(server("b")));
        record(&mut reports, ["-", ".", "."]);
        record(&mut reports, ["a", "b", "a"]);
        assert!(!reports.must_move());
    }

    #[test]
    fn restarted_sentinel_does_not_overrule_a_live_majority() {
        let mut reports = connected_to_a(["a", "a", "a"]);
        record(&mut reports, ["-", ".", "."]);
        record(&mut reports, ["b", "a", "a"]);
        assert!(!reports.must_move());
        record(&mut reports, [".", "-", "-"]);
        record(&mut reports, ["b", ".", "."]);
        assert!(reports.must_move());
    }

    #[test]
    fn late_majority_moves_the_client() {
        let mut reports = connected_to_a(["a", "-", "-"]);
        record(&mut reports, [".", "b", "."]);
        assert!(!reports.must_move());
        record(&mut reports, [".", ".", "b"]);
        assert!(reports.must_move());
    }

    #[test]
    fn earlier_failover_is_ignored() {
        let mut reports = connected_to_a(["b", "a", "a"]);
        record(&mut reports, ["c", ".", "."]);
        assert!(!reports.must_move());
    }

    #[test]
    fn only_a_majority_restores_a_deposed_primary() {
        let mut reports = connected_to_a(["a", "a", "a"]);
        record(&mut reports, ["a", "b", "b"]);
        assert_eq!(reports.choose(), Some(server("b")));
        record(&mut reports, ["a", "-", "-"]);
        assert_eq!(reports.choose(), None);
        record(&mut reports, ["a", "a", "-"]);
        assert_eq!(reports.choose(), Some(server("a")));
    }

    #[test]
    fn servers_take_turns_without_a_majority() {
        let mut reports = connected_to_a(["b", "a", "-"]);
        for host in ["b", "a", "b"] {
            assert_eq!(reports.choose(), Some(server(host)));
        }
    }
}
