//! Takes holds, and carries them through a restart.

use simulation::database::Keys;

use super::{EPOCH_KEY, Site};
use crate::{LOCK_KEY, MILLI, Micros};

/// What a holder knows.
pub struct Hold {
    pub ticket: String,
    pub terms: String,
    pub token: i64,
    pub since: Micros,
}

impl Site {
    pub fn hold(&mut self, ticket: &str, terms: &str) -> Hold {
        let reply = self.call(["try", ticket, terms, "0"]);
        let token = reply.strip_prefix("granted ").and_then(|it| it.split(' ').next());
        Hold {
            ticket: ticket.to_owned(),
            terms: terms.to_owned(),
            token: token.expect(&reply).parse().unwrap(),
            since: self.server.db.now_us,
        }
    }

    pub fn release(&mut self, hold: &Hold) {
        assert_eq!(self.request("release", &hold.ticket, &hold.terms), "done");
    }

    pub fn snapshot(&self) -> Keys {
        self.server.db.keys.clone()
    }

    pub fn restart(&mut self, keys: Keys) {
        self.server.db.keys = keys;
        self.server.db.keys.remove(EPOCH_KEY);
        self.sleep(100);
        self.argument = format!("-c {} {EPOCH_KEY}", self.begin("full").began);
    }

    pub fn open(&mut self) {
        self.sleep(4000);
        self.argument = format!("-- {} {EPOCH_KEY}", self.begin("").began);
    }

    /// Returns the first word of the reply.
    pub fn reclaim(&mut self, hold: &Hold) -> String {
        let claim = format!(
            "{} {}",
            hold.token,
            (self.server.db.now_us - hold.since) / MILLI
        );
        let reply = self.call(["reclaim", &hold.ticket, &hold.terms, &claim]);
        reply.split(' ').next().unwrap().to_owned()
    }

    pub fn holders(&self) -> Vec<&str> {
        let fields = self.server.db.keys.get(LOCK_KEY).into_iter().flat_map(|it| &it.fields);
        let mut tickets = Vec::from_iter(fields.map(|(name, _)| name.as_str()));
        tickets.retain(|it| !["token", "readers:0"].contains(it));
        tickets.sort_unstable();
        tickets
    }
}
