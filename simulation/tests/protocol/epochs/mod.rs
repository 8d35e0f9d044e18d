//! The server's rules for a loss of data, call by call.
//!
//! Each rule is a function of the scripts, so that [`mutations`] can show that it notices a bug.

mod holds;
mod mutations;
mod pinning;
mod reclaim;
mod reentry;
mod wait;

use simulation::server::Server;
use simulation::{EPOCH_SCRIPT, LOCK_SCRIPT, START_TIME_US, SWEEP_SCRIPT};

use crate::{LOCK_KEY, MILLI, QUEUE_KEY};

const EPOCH_KEY: &str = "epoch:server";
const CHANNEL: &str = "ns:all";

const EXCLUSIVE: &str = "1000000000 1000000000 30000 ";
const READ: &str = "1 1000000000 30000 ";
/// One permit of two.
const PERMIT: &str = "1 2 30000 ";

#[derive(Clone)]
struct Scripts {
    lock: String,
    epoch: String,
    sweep: String,
}

impl Default for Scripts {
    fn default() -> Self {
        Self {
            lock: LOCK_SCRIPT.to_owned(),
            epoch: EPOCH_SCRIPT.to_owned(),
            sweep: SWEEP_SCRIPT.to_owned(),
        }
    }
}

/// Runs each rule as a test of the real scripts.
macro_rules! tests {
    ($($rule:ident),* $(,)?) => {
        mod tests {$(
            #[test]
            fn $rule() {
                super::$rule(super::Site::new(Default::default()));
            }
        )*}
    };
}
use tests;

/// One server, with one lock.
struct Site {
    server: Server,
    scripts: Scripts,
    /// The last argument of the lock script, unless it is empty.
    argument: String,
}

/// What a client asks the epoch script.
#[derive(Clone, Copy, Default)]
struct Question<'a> {
    client: &'a str,
    begin: &'a str,
    earlier: &'a str,
    recovered: &'a str,
    pin: &'a str,
}

#[derive(Debug)]
struct Status {
    state: String,
    began: String,
    wait: String,
}

impl Site {
    fn new(scripts: Scripts) -> Self {
        let mut server = Server::default();
        server.db.now_us = START_TIME_US;
        Self {
            server,
            scripts,
            argument: String::new(),
        }
    }

    fn sleep(&mut self, millis: i64) {
        self.server.db.now_us += millis * MILLI;
    }

    fn connect(&mut self, clients: &[&str]) {
        let counts = &mut self.server.db.subscriber_counts;
        *counts = clients.iter().map(|client| (format!("ns:wake:{client}"), 1)).collect();
        counts.insert(CHANNEL.to_owned(), clients.len());
    }

    fn ask(&mut self, question: Question) -> Status {
        let Question {
            client,
            begin,
            earlier,
            recovered,
            pin,
        } = question;
        let argv = [
            begin,
            earlier,
            recovered,
            &format!("ns:wake:{client}"),
            CHANNEL,
            pin,
        ];
        let lines = self.server.eval(&self.scripts.epoch, &[EPOCH_KEY], &argv).unwrap();
        let line = |index: usize| lines.get(index).cloned().unwrap_or_default();
        Status {
            state: line(0),
            began: line(1),
            wait: line(2),
        }
    }

    fn begin(&mut self, begin: &str) -> Status {
        self.ask(Question {
            begin,
            ..Question::default()
        })
    }

    /// Each call takes a millisecond.
    fn call(&mut self, argv: [&str; 4]) -> String {
        self.sleep(1);
        let mut argv = argv.to_vec();
        argv.extend(Some(&*self.argument).filter(|it| !it.is_empty()));
        self.server
            .eval(&self.scripts.lock, &[LOCK_KEY, QUEUE_KEY], &argv)
            .unwrap()
            .concat()
    }

    /// Returns the first word of the reply.
    fn request(&mut self, operation: &str, ticket: &str, terms: &str) -> String {
        let reply = self.call([operation, ticket, terms, "0"]);
        reply.split(' ').next().unwrap().to_owned()
    }
}
