//! Primaries that fork and lose writes, while clients move between them at different times.
//!
//! Each round promotes replicas of a [`primary`] or of its forks, and moves clients at random while
//! they read and write. Finally, all gather on one primary. Three properties must hold:
//!
//! * **Freshness:** after that, no client reads a stale value.
//! * **Cost:** no write of an earlier round is repeated, unless a client cannot tell what was lost.
//! * **Dating:** a client that is new to a primary counts every write since its fork as lost.

mod client;
mod link;
mod plain_readers;
mod primary;

use std::collections::BTreeSet;
use std::sync::Arc;

use simulation::seeds;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::client::{Client, Table};
use self::link::Route;
use self::primary::Primary;
use crate::protocol::LostWrites;
use crate::{MILLI, SECOND, one_in, pick, trace, up_to};

const DEFAULT_SCENARIOS: u64 = 80;
const HISTORIES_PER_SCENARIO: u64 = 5;
const ROUNDS: usize = 2;
const FORKS_PER_ROUND: usize = 2;
const KEYS_PER_ROUND: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Branch {
    StaleValue,
    DatedLoss,
    SkippedPrimary,
    HiddenOffsets,
    Reconnect,
    CostAfterEarlierRound,
}

/// It caches nothing, so its primary can be idle.
const WRITER: usize = 0;
const READER: usize = 1;

struct Scenario<'a> {
    route: Route,
    /// The writer, the reader, and sometimes one that does both.
    clients: Vec<Client>,
    /// Those of this round, starting with the survivor of the last.
    primaries: Vec<Arc<Primary>>,
    /// They are created at the start, so that all clocks agree.
    spares: Vec<Arc<Primary>>,
    writes: JoinSet<()>,
    reached: &'a mut BTreeSet<Branch>,
}

fn keys(round: usize) -> Vec<String> {
    (0..KEYS_PER_ROUND).map(|key| format!("{round}.{key}")).collect()
}

async fn pause() {
    sleep(up_to(pick(&[2, 3000, 10_000, 60_000]) * MILLI)).await;
}

impl Scenario<'_> {
    async fn run_round(&mut self, round: usize) {
        let keys = keys(round);
        let mut can_tell = self.route != Route::SentinelWithoutInfo;
        for _ in 0..fastrand::usize(1..=FORKS_PER_ROUND) {
            self.act(&keys).await;
            let (parent, fork) = (self.usually_newest(), self.spares.pop().unwrap());
            trace(format_args!("s{} forks from s{}", fork.id, parent.id));
            if !one_in(3) {
                parent.ping_replicas();
            }
            fork.fork_from(&parent);
            can_tell &= parent.id == self.primaries[0].id;
            self.primaries.push(fork);
        }
        let survivor = self.usually_newest();
        self.move_client(READER, &survivor).await;
        self.start_reads(READER, &keys);
        pause().await;
        self.start_write(WRITER, &keys);
        self.act(&keys).await;
        pause().await;
        for key in &keys {
            if timeout(MILLI, self.clients[READER].read(key)).await == Ok(Some(false)) {
                self.reached.insert(Branch::StaleValue);
            }
        }

        // The others get there by a detour, on which their repetitions can be lost.
        for index in (0..self.clients.len()).rev() {
            let stops = if index == READER {
                0
            } else {
                fastrand::usize(..4)
            };
            for _ in 0..stops {
                self.move_client(index, &pick(&self.primaries)).await;
                pause().await;
            }
            self.move_client(index, &survivor).await;
        }
        let writes = std::mem::take(&mut self.writes).join_all();
        timeout(600 * SECOND, writes).await.expect("a write hangs");
        // A repetition can wait for a hold that its client has released on another primary.
        sleep(40 * SECOND).await;
        self.check_cost(round, can_tell);
        self.check_freshness(round).await;
        self.primaries = vec![survivor];
    }

    /// Lets random clients write, read and move.
    async fn act(&mut self, keys: &[String]) {
        for _ in 0..fastrand::usize(..5) {
            let index = fastrand::usize(..self.clients.len());
            if one_in(4) {
                self.move_client(index, &self.usually_newest()).await;
            }
            if index == WRITER || (index != READER && one_in(2)) {
                self.start_write(index, keys);
            } else {
                self.start_reads(index, keys);
            }
            sleep(up_to(pick(&[10, 5000]) * MILLI)).await;
        }
    }

    fn usually_newest(&self) -> Arc<Primary> {
        let newest = self.primaries.last().filter(|_| !one_in(3));
        newest.cloned().unwrap_or_else(|| pick(&self.primaries))
    }

    fn start_write(&mut self, index: usize, keys: &[String]) {
        let duration = pick(&[5, 20_000]) * MILLI;
        self.writes.spawn(self.clients[index].clone().write(pick(keys), duration));
    }

    fn start_reads(&self, index: usize, keys: &[String]) {
        for key in keys {
            let (client, key) = (self.clients[index].clone(), key.clone());
            tokio::spawn(async move { client.read(&key).await });
        }
    }

    async fn move_client(&mut self, index: usize, primary: &Arc<Primary>) {
        let link = &self.clients[index].link;
        let forked_at = primary.forked_at().filter(|_| !link.has_visited(primary));
        let lost = link.move_to(primary).await;
        if let Some(forked_at) = forked_at {
            assert!(
                lost.is_some_and(|it| it.includes(forked_at)),
                "the fork is dated too late"
            );
        }
        trace(format_args!("c{index} moves to s{}: {lost:?}", primary.id));
        self.reached.insert(match (lost, self.route) {
            (None, _) => Branch::Reconnect,
            (Some(LostWrites::Since(_)), _) => Branch::DatedLoss,
            (Some(LostWrites::Unknown), Route::SentinelWithoutInfo) => Branch::HiddenOffsets,
            (Some(LostWrites::Unknown), _) => Branch::SkippedPrimary,
        });
    }

    fn check_cost(&mut self, round: usize, can_tell: bool) {
        let listed = BTreeSet::from_iter(self.clients.iter().flat_map(|it| it.link.take_listed()));
        for key in (0..round).flat_map(keys).filter(|_| can_tell) {
            self.reached.insert(Branch::CostAfterEarlierRound);
            assert!(
                !listed.contains(&format!("rows:{key}")),
                "needless repetition of {key}"
            );
        }
    }

    async fn check_freshness(&self, round: usize) {
        for (index, client) in self.clients.iter().enumerate().skip(READER) {
            for key in (0..=round).flat_map(keys) {
                assert_eq!(
                    client.read(&key).await,
                    Some(true),
                    "stale {key} in c{index}"
                );
            }
        }
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(seed: u64, reached: &mut BTreeSet<Branch>) {
    fastrand::seed(seed);
    let route = match one_in(8) {
        true => Route::SentinelWithoutInfo,
        false => pick(&[Route::Sentinel, Route::Proxy]),
    };
    let (first, table) = (Primary::new(0), Table::default());
    let connect = |index| Client::connect(index, &first, route, &table);
    let mut scenario = Scenario {
        route,
        clients: (0..pick(&[2, 2, 3])).map(connect).collect(),
        primaries: vec![first],
        spares: (1..=ROUNDS * FORKS_PER_ROUND).map(Primary::new).collect(),
        writes: JoinSet::new(),
        reached,
    };
    for round in 0..ROUNDS {
        // A client dates a fork to within a health check, plus half the time since the fork.
        sleep(240 * SECOND).await;
        scenario.primaries[0].ping_replicas();
        scenario.run_round(round).await;
    }
}

#[test]
fn failover_repeats_the_lost_writes_and_no_others() {
    let seeds = seeds(DEFAULT_SCENARIOS * HISTORIES_PER_SCENARIO);
    let count = (seeds.end - seeds.start).div_ceil(HISTORIES_PER_SCENARIO);
    let mut reached = BTreeSet::new();
    for seed in seeds.take(count as usize) {
        println!("LOCKWRIGHT_SEED={seed}");
        run(seed, &mut reached);
    }
    if count >= DEFAULT_SCENARIOS {
        let all = [
            Branch::StaleValue,
            Branch::DatedLoss,
            Branch::SkippedPrimary,
            Branch::HiddenOffsets,
            Branch::Reconnect,
            Branch::CostAfterEarlierRound,
        ];
        assert_eq!(reached, all.into());
    }
}
