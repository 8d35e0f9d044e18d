//! Runs one scenario, and checks its properties.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::log::{Log, Record};
use super::scenario::{Bound, Caller, Disturbance, PAGE_SIZE, ROUND, Scenario};
use crate::fleet::{Client, Fleet, arrival_gap, work};
use crate::locks::Guard;
use crate::protocol::Kind;
use crate::whole_client::observer::{Property, Violation};
use crate::{MILLI, SECOND};

/// How long the fleet is watched to decide whether it is in its steady state.
const OBSERVATION: Duration = Duration::from_secs(4);

/// The longest operation in the steady state.
const STEADY_WAIT: Duration = Duration::from_millis(1500);

pub struct Report {
    pub violations: Vec<Violation>,
    /// Whether the scenario has exceeded a usual bound.
    pub is_slow: bool,
    /// From the disturbance to the end of the last observation that was not steady.
    pub recovery_time: Duration,
    pub slowest_lookup: Duration,
}

struct Recovery {
    time: Duration,
    /// What was still wrong after the worst bound.
    unrest: Option<String>,
}

#[derive(Clone)]
struct Traffic {
    scenario: Scenario,
    clients: Vec<Client>,
    lookups: Log,
    others: Log,
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn run(seed: u64, scenario: Scenario) -> Report {
    fastrand::seed(seed);
    let mut random = Rng::with_seed(seed);
    let fleet = Fleet::new(scenario.round_trip);
    let traffic = Traffic::prepare(&fleet, scenario).await;
    let guards = traffic.acquire_guards().await;
    fleet.server.set_speed(scenario.speed());
    fleet.server.set_delay(scenario.delay);

    let mut arrivals = JoinSet::new();
    arrivals.spawn(traffic.clone().send_lookups(random.fork()));
    arrivals.spawn(traffic.clone().send_writes_and_jobs(random.fork()));
    if scenario.disturbance != Disturbance::ColdStart {
        let unrest = traffic.observe_unrest(&fleet).await;
        assert_eq!(
            unrest, None,
            "seed {seed} has no steady state: {scenario:?}"
        );
        sleep(random.u32(..2000) * MILLI).await;
    }

    let bound = scenario.recovery_bound();
    let ((), recovery) =
        tokio::join!(biased; traffic.disturb(&fleet), traffic.observe_recovery(&fleet, bound));
    let slowest_lookup = slowest(&traffic.lookups.records());
    let lookup_bound = scenario.lookup_bound();
    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    let stale = fleet.rows.stale_reads();
    let findings = [
        (
            Property::Freshness,
            (stale > 0).then(|| format!("{stale} stale reads")),
        ),
        (
            Property::NoLostLock,
            (lost > 0).then(|| format!("{lost} locks were lost")),
        ),
        (
            Property::Recovery,
            recovery.unrest.map(|it| format!("after {:?}, {it}", bound.worst)),
        ),
        (
            Property::LookupIsPrompt,
            lookup_bound
                .filter(|it| slowest_lookup >= it.worst)
                .map(|_| format!("a lookup waited {slowest_lookup:?}")),
        ),
        (
            Property::NoFalseAlarm,
            traffic.unexplained_error(slowest_lookup),
        ),
    ];

    drop((arrivals, guards));
    fleet.close().await;
    let violation =
        |(property, detail): (_, Option<_>)| detail.map(|detail| Violation { property, detail });
    Report {
        violations: findings.into_iter().filter_map(violation).collect(),
        is_slow: recovery.time > bound.usual
            || lookup_bound.is_some_and(|it| slowest_lookup >= it.usual),
        recovery_time: recovery.time,
        slowest_lookup,
    }
}

impl Traffic {
    /// Starts the clients, with the history that the disturbance needs.
    async fn prepare(fleet: &Fleet, scenario: Scenario) -> Self {
        let clients = fleet.clients(scenario.clients);
        if let Disturbance::Failover(_) = scenario.disturbance {
            let writes = (0..scenario.entries / 2).zip(clients.iter().cycle());
            try_join_all(writes.map(|(key, client)| client.write(key))).await.unwrap();
        }
        if scenario.disturbance != Disturbance::ColdStart {
            try_join_all(clients.iter().map(|it| it.page(0..scenario.entries)))
                .await
                .unwrap();
        }
        Self {
            scenario,
            clients,
            lookups: Log::default(),
            others: Log::default(),
        }
    }

    /// Gives each client a lock that has nothing to do with its cache.
    async fn acquire_guards(&self) -> Vec<Guard> {
        let mut guards = Vec::new();
        for (name, client) in self.clients.iter().enumerate() {
            let lock = client.lock(Kind::Exclusive, name).lease(self.scenario.holder_lease());
            guards.push(lock.lock().await.unwrap());
        }
        guards
    }

    async fn send_lookups(self, mut random: Rng) {
        let mean_gap = self.scenario.lookup_gap() / self.clients.len() as u32;
        let (keys, mut due) = (self.scenario.caller.keys(), Instant::now());
        loop {
            due += arrival_gap(&mut random, mean_gap);
            sleep_until(due).await;
            let client = random.choice(&self.clients).unwrap();
            self.look_up(client, keys * random.usize(..self.scenario.entries / keys));
        }
    }

    async fn send_writes_and_jobs(self, mut random: Rng) {
        for client in self.clients.iter().cycle() {
            let job = client.lock(Kind::Fair, "jobs").call(|_| work(10 * MILLI));
            self.others.spawn(None, job);
            self.others.spawn(None, client.write(random.usize(..self.scenario.entries)));
            sleep(SECOND).await;
        }
    }

    fn look_up(&self, client: &Client, key: usize) {
        match self.scenario.caller {
            Caller::Timeout(limit) => self.lookups.spawn(Some(limit), client.get(key)),
            Caller::ReadThrough(limit) => {
                let mut client = client.clone();
                client.cache = client.cache.read_through_after(limit);
                self.lookups.spawn(None, client.get(key));
            }
            Caller::NoTimeout => self.lookups.spawn(None, client.get(key)),
            Caller::Page => self.lookups.spawn(None, client.page(key..key + PAGE_SIZE)),
            Caller::Nested => self.lookups.spawn(None, client.get_with(key, client.get(key + 1))),
        }
    }

    async fn disturb(&self, fleet: &Fleet) {
        let entries = self.scenario.entries;
        match self.scenario.disturbance {
            Disturbance::Reconnect(outage) => fleet.reconnect(outage).await,
            Disturbance::Stall(length) => fleet.server.stall(length),
            Disturbance::Failover(outage) => fleet.fail_over(outage).await,
            Disturbance::Clear => {
                let client = self.clients[0].clone();
                self.others.spawn(None, async move { client.import(0..entries).await });
            }
            Disturbance::ColdStart => {}
            Disturbance::Burst => {
                for key in (entries..2 * entries).step_by(self.scenario.caller.keys()) {
                    self.clients.iter().for_each(|client| self.look_up(client, key));
                }
            }
        }
    }

    /// Watches the fleet until it is steady at the usual bound or later, or the worst one has passed.
    async fn observe_recovery(&self, fleet: &Fleet, bound: Bound) -> Recovery {
        let (began, mut time) = (Instant::now(), Duration::ZERO);
        // One observation has to start exactly at the usual bound.
        sleep((bound.usual.as_millis() % OBSERVATION.as_millis()) as u32 * MILLI).await;
        loop {
            let start = began.elapsed();
            let unrest = self.observe_unrest(fleet).await;
            if unrest.is_some() {
                time = began.elapsed();
            }
            if start >= bound.worst || (start >= bound.usual && unrest.is_none()) {
                return Recovery { time, unrest };
            }
        }
    }

    /// Watches the fleet, and describes it unless it is in its steady state.
    ///
    /// At low demand, a cache may still be filling. The limits on the server's utilization and on
    /// loads allow for that, but a fleet at high demand meets them only if most lookups are hits.
    async fn observe_unrest(&self, fleet: &Fleet) -> Option<String> {
        let (began, earlier_loads) = (Instant::now(), fleet.rows.loads());
        fleet.server.take_usage();
        sleep(OBSERVATION).await;
        let utilization = fleet.server.take_usage().busy.div_duration_f64(OBSERVATION);
        let loads = fleet.rows.loads() - earlier_loads;
        let capacity = self.clients.len() * OBSERVATION.div_duration_f64(ROUND) as usize;

        let mut records = self.records();
        records.retain(|it| it.ran_until() >= began);
        let (total, slowest) = (records.len(), slowest(&records));
        let failed = records.iter().filter(|it| it.has_failed()).count();
        let is_steady = slowest < STEADY_WAIT
            && failed <= total / 20
            && utilization < 0.75
            && loads < capacity * 2 / 3;
        (!is_steady).then(|| {
            format!(
                "{failed} of {total} operations fail, the slowest takes {slowest:?}, {loads} rows \
                 are loaded, and the server is {:.0}% busy",
                100.0 * utilization
            )
        })
    }

    fn unexplained_error(&self, slowest_lookup: Duration) -> Option<String> {
        let errors = self.records().into_iter().filter_map(|it| it.outcome?.err());
        let mut errors = errors.filter(|it| !self.scenario.explains(it, slowest_lookup));
        let first = errors.next()?;
        Some(format!("{first:?}, and {} more errors", errors.count()))
    }

    fn records(&self) -> Vec<Record> {
        [self.lookups.records(), self.others.records()].concat()
    }
}

fn slowest(records: &[Record]) -> Duration {
    records.iter().map(Record::wait).max().unwrap_or_default()
}
