//! Guards against a workload that no longer reaches part of the script.

use std::collections::BTreeSet;

use simulation::server::Server;

use crate::fairness::Fairness;

#[derive(Default)]
pub struct Coverage {
    replies: BTreeSet<String>,
    events: BTreeSet<String>,
    has_inserted_waiter: bool,
}

impl Coverage {
    pub fn record(&mut self, reply: &[String], server: &Server) {
        let kind = |text: &String| text.split(' ').next().unwrap_or_default().to_owned();
        self.replies.extend(reply.iter().map(kind));
        self.events
            .extend(server.db.published.iter().map(|message| kind(&message.payload)));
        self.has_inserted_waiter |= server.db.commands.iter().any(|it| it[0] == "LINSERT");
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
