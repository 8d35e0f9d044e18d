//! Generates well-formed script calls in arbitrary order, ignoring the client rules.

use fastrand::Rng;
use simulation::database::Message;
use simulation::server::Server;
use simulation::{ALL_PERMITS, START_TIME_US};

/// The third client, `offline`, is not subscribed.
pub const CHANNELS: [&str; 2] = ["ns:wake:a", "ns:wake:b"];
const CALLS: usize = 4000;
const CALLS_PER_LOCK: usize = 100;
/// Calls reuse this many recent tickets, which produces retries and delayed calls.
const RECENT_TICKETS: usize = 8;
const LEASES: [i64; 5] = [8000, 8000, 8000, 8000, 2000];
/// Repetition sets the probability.
const OPERATIONS: [&str; 11] = [
    "acquire", "acquire", "acquire", "try", "enter", "all", "renew", "keep", "release", "release",
    "end",
];

#[derive(Clone, Debug)]
pub struct Call {
    pub now_us: i64,
    pub is_full: bool,
    /// The one of [`CHANNELS`] whose client is disconnected.
    pub absent: Option<&'static str>,
    pub keys: Vec<String>,
    pub argv: Vec<String>,
}

impl Call {
    /// Returns the reply, or `OOM` if the server rejected the call.
    pub fn run(&self, server: &mut Server, script: &str) -> Vec<String> {
        let subscribed = CHANNELS.into_iter().filter(|it| self.absent != Some(it));
        server.db.subscriptions = subscribed.map(str::to_owned).collect();
        server.db.now_us = self.now_us;
        server.db.is_full = self.is_full;
        server
            .eval(script, &self.keys, &self.argv)
            .unwrap_or_else(|_| vec!["OOM".to_owned()])
    }
}

struct Ticket {
    id: String,
    permits: i64,
    limit: i64,
    owner: String,
    lease: i64,
}

fn pick<T: Copy>(rng: &mut Rng, options: &[T]) -> T {
    options[rng.usize(..options.len())]
}

impl Ticket {
    fn random(rng: &mut Rng, number: usize, limits: &[i64]) -> Self {
        let id = format!("{}:{number}", pick(rng, &["a", "b", "offline"]));
        let limit = pick(rng, limits);
        Self {
            lease: pick(rng, &LEASES),
            permits: pick(rng, &[1, 2, limit]),
            limit,
            owner: pick(rng, &["", &id, "first owner", "second"]).to_owned(),
            id,
        }
    }
}

pub fn generate(seed: u64) -> Vec<Call> {
    let rng = &mut Rng::with_seed(seed);
    let mut calls = Vec::new();
    let mut now_us = START_TIME_US;
    let mut is_full = false;
    for lock in 0..CALLS / CALLS_PER_LOCK {
        let limits = [&[ALL_PERMITS][..], &[3], &[ALL_PERMITS, 2, 3]][lock % 3];
        let mut tickets = Vec::new();
        for step in 0..CALLS_PER_LOCK {
            if step % 25 == 0 {
                is_full = rng.u8(..4) == 0;
            }
            // Every fourth lock is mostly used as a fair lock is, which has its own fast paths: a new
            // exclusive ticket joins, and then an older one releases.
            let is_orderly = lock % 4 == 3 && rng.u8(..8) > 0;
            let joins = if lock % 4 == 3 {
                step % 2 == 0
            } else {
                rng.u8(..4) == 0
            };
            if tickets.len() < 3 || joins {
                let mut ticket = Ticket::random(rng, step, limits);
                if is_orderly {
                    (ticket.permits, ticket.limit) = (ALL_PERMITS, ALL_PERMITS);
                    if lock % 8 == 3 {
                        ticket.owner.clear();
                    }
                }
                tickets.insert(0, ticket);
                tickets.truncate(RECENT_TICKETS);
            }
            now_us += match rng.u8(..200) {
                _ if is_orderly => 1000,
                0 => pick(rng, &[50_000_000, 70_000_000]), // long enough for keys to expire
                _ => pick(rng, &[1, 1000, 300_000, 3_000_000]),
            };

            let (ticket, operation) = match tickets.get(3) {
                _ if is_orderly && joins => (&tickets[0], "acquire"),
                Some(older) if is_orderly => (older, "release"),
                _ => (&tickets[rng.usize(..tickets.len())], pick(rng, &OPERATIONS)),
            };
            // A second lease would queue the ticket twice.
            let lease = if operation == "acquire" {
                ticket.lease
            } else {
                pick(rng, &LEASES)
            };
            let request = match operation {
                "end" if rng.bool() => String::new(),
                _ => format!(
                    "{} {} {lease} {}",
                    ticket.permits, ticket.limit, ticket.owner
                ),
            };
            let nearby = now_us + rng.i64(-2_000_000..2_000_000);
            let token_floor = pick(rng, &[0, 0, nearby, -nearby]).to_string();

            let mut keys = lock_keys(&lock.to_string());
            let mut argv = vec![
                operation.to_owned(),
                ticket.id.clone(),
                request,
                token_floor,
            ];
            if matches!(operation, "all" | "renew") {
                for extra in 0..rng.usize(..3) {
                    keys.extend(lock_keys(&format!("{lock}.{extra}")));
                    argv.push(format!("{}.{extra}", ticket.id));
                }
            }
            calls.push(Call {
                now_us,
                is_full,
                absent: None,
                keys,
                argv,
            });
        }
    }
    calls
}

/// Returns the calls of [`generate`], with most releases sent as `free` and the others with a long
/// lease at times.
pub fn with_plain_releases(seed: u64) -> Vec<Call> {
    let mut rng = Rng::with_seed(seed);
    let mut calls = generate(seed);
    for Call { argv, .. } in &mut calls {
        let is_long = argv[1].split('.').next().is_some_and(|it| it.ends_with(['0', '4']));
        if is_long && argv[0] != "keep" {
            argv[2] = argv[2].replace(" 8000 ", " 600000 ");
        } else if argv[0] == "release" && rng.u8(..4) > 0 {
            argv[0] = "free".to_owned();
        }
    }
    calls
}

/// Returns the calls of [`with_plain_releases`], with half of the plain releases sent as `finish`.
pub fn with_receipts(seed: u64) -> Vec<Call> {
    let mut rng = Rng::with_seed(seed);
    let mut calls = with_plain_releases(seed);
    for Call { keys, argv, .. } in &mut calls {
        if argv[0] == "free" && rng.bool() {
            argv[0] = "finish".to_owned();
            let (client, _) = argv[1].split_once(':').unwrap();
            keys.push(format!("{}:done:{client}", keys[0]));
        }
    }
    calls
}

/// Turns the calls of `enter` into transfers, resizes and reads of the size.
pub fn add_transfers_and_resizes(seed: u64, calls: &mut [Call]) {
    let mut rng = Rng::with_seed(seed);
    let mut previous_ticket = "a:0".to_owned();
    for (index, Call { argv, .. }) in calls.iter_mut().enumerate() {
        if argv[0] == "enter" {
            let terms: Vec<_> = argv[2].split(' ').take(3).collect();
            argv[2] = format!("{} {previous_ticket}", terms.join(" "));
            argv[0] = ["transfer", "transfer", "resize", "size"][rng.usize(..4)].to_owned();
        }
        previous_ticket.clone_from(&argv[1]);
        // One resize in four keeps its number, and may count as a delayed one.
        if argv[0] == "resize" && rng.u8(..4) > 0 {
            argv[1] = format!("a:{}", 1_000_000 + index);
        }
    }
}

fn lock_keys(name: &str) -> Vec<String> {
    vec![format!("ns:{{{name}}}"), format!("ns:{{{name}}}:queue")]
}

/// Sorts each run of `gone` or `wanted` messages, which follow the unspecified order of a hash.
pub fn canonical(messages: &[Message]) -> Vec<Message> {
    let mut messages = messages.to_vec();
    let same_run = |a: &Message, b: &Message| {
        ["gone", "wanted"]
            .iter()
            .any(|kind| a.payload.starts_with(kind) && b.payload.starts_with(kind))
    };
    for run in messages.chunk_by_mut(same_run) {
        run.sort_by(|a, b| a.payload.cmp(&b.payload));
    }
    messages
}
