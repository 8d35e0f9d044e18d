//! Guards against a workload that no longer reaches part of the script.

use std::collections::{BTreeMap, BTreeSet};

use simulation::server::Server;

use crate::fairness::Fairness;
use crate::workload::Call;

#[derive(Default)]
pub struct Coverage {
    replies: BTreeSet<String>,
    events: BTreeSet<String>,
    has_inserted_waiter: bool,
    /// Counts each `<operation> <first word of the reply>`.
    outcomes: BTreeMap<String, usize>,
}

impl Coverage {
    pub fn record(&mut self, reply: &[String], server: &Server) {
        let kind = |text: &String| text.split(' ').next().unwrap_or_default().to_owned();
        self.replies.extend(reply.iter().map(kind));
        self.events
            .extend(server.db.published.iter().map(|message| kind(&message.payload)));
        self.has_inserted_waiter |= server.db.commands.iter().any(|it| it[0] == "LINSERT");
    }

    pub fn record_outcome(&mut self, call: &Call, reply: &[String]) {
        for kind in reply.iter().filter_map(|text| text.split(' ').next()) {
            *self.outcomes.entry(format!("{} {kind}", call.argv[0])).or_default() += 1;
        }
    }

    pub fn assert_outcomes(&self, expected: &[&str]) {
        for outcome in expected {
            assert!(
                self.outcomes.contains_key(*outcome),
                "the sample never reaches {outcome:?}: {:?}",
                self.outcomes
            );
        }
    }

    /// Fair tickets have to reach their rules, and other tickets must not.
    pub fn assert_matches(&self, fairness: Fairness) {
        let expected = fairness == Fairness::Mostly;
        assert_eq!(self.replies.contains("rejoined"), expected, "rejoined");
        assert_eq!(self.events.contains("stalled"), expected, "stalled");
        assert_eq!(self.has_inserted_waiter, expected, "LINSERT");
    }

    pub fn assert_complete(self, fairness: Fairness) {
        self.assert_matches(fairness);
        assert_eq!(
            Vec::from_iter(self.replies.iter().filter(|it| *it != "rejoined")),
            [
                "OOM", "busy", "deadlock", "done", "gone", "granted", "limit", "queued"
            ]
        );
        assert_eq!(
            Vec::from_iter(self.events.iter().filter(|it| *it != "stalled")),
            ["gone", "granted", "wanted"]
        );
    }
}
