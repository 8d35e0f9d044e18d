//! Makes generated calls reach the rules for fair waiters: grace periods, evictions and rejoins.

use fastrand::Rng;
use simulation::server::Server;
use simulation::{LOCK_SCRIPT, mutate_script};

use crate::workload::{self, CHANNELS, Call};

/// Which tickets a history has.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fairness {
    /// No ticket is fair. Versions before 8 are comparable only with these.
    None,
    /// Four of five tickets are fair, half of their acquires are rejoins, and clients come and go.
    Mostly,
}

impl Fairness {
    pub const ALL: [Self; 2] = [Self::None, Self::Mostly];

    pub fn apply(self, seed: u64, mut calls: Vec<Call>) -> Vec<Call> {
        println!("LOCKWRIGHT_SEED={seed}, fairness: {self:?}");
        if self == Self::None {
            return calls;
        }
        let (mut rng, mut absent) = (Rng::with_seed(seed), None);
        for call in &mut calls {
            if rng.u8(..10) == 0 {
                absent = rng.choice(CHANNELS).filter(|_| rng.bool());
            }
            call.absent = absent;
            if call.argv[0] == "acquire" && as_fair(&call.argv[1]).is_some() {
                let operations = [
                    "acquire",
                    "acquire",
                    "wait",
                    "rejoin",
                    "rejoin",
                    "rejoin_wait",
                ];
                call.argv[0] = rng.choice(operations).unwrap().to_owned();
            }
            // The terms can name a ticket too, as an owner or as the source of a transfer.
            for argument in &mut call.argv {
                let words = argument.split(' ').map(|it| as_fair(it).unwrap_or(it.to_owned()));
                *argument = Vec::from_iter(words).join(" ");
            }
        }
        calls
    }
}

/// Adds the leading zero, if `word` is one of the tickets that become fair.
fn as_fair(word: &str) -> Option<String> {
    let (client, rest) = word.split_once(':')?;
    let number: u64 = rest.split('.').next()?.parse().ok()?;
    (number % 5 != 3).then(|| format!("{client}:0{rest}"))
}

#[test]
fn histories_reach_each_rule_of_eviction() {
    for (rule, broken) in [
        (
            "request.operation == 'try' and can_grant",
            "false and can_grant",
        ),
        (
            "head.ticket ~= field.ticket then",
            "head.ticket ~= field.ticket then do return 'crash' end",
        ),
        ("head.ticket == caller and 'nothing'", "false"),
        ("head) and 'nothing' or", "head) and 'grace over' or"),
        ("found['grace over'] and", "false and"),
        ("evicted[1] ~= entries[1]", "true"),
    ] {
        let script = mutate_script(rule, broken);
        let differs = |seed| {
            let calls = Fairness::Mostly.apply(seed, workload::with_receipts(seed));
            let (mut server, mut mutant) = (Server::default(), Server::default());
            calls.iter().any(|call| {
                call.run(&mut server, LOCK_SCRIPT) != call.run(&mut mutant, &script)
                    || server.db.published != mutant.db.published
                    || server.db.keys != mutant.db.keys
            })
        };
        assert!((0..5).any(differs), "{rule}");
    }
}
