//! Takes a fleet through events, and decides when it has recovered from each.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use crate::deployment::{Deployment, cpu_share};
use crate::event::Event;
use crate::fleet::Fleet;
use crate::member::Member;
use crate::options::Options;
use crate::report::Row;
use crate::traffic::Traffic;
use crate::usage::own_cpu_time;

/// An event ends after this long without a slow or failed call.
const CALM_TIME: Duration = Duration::from_secs(3);
const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// The hit ratio at which a refill is over.
const WARM: f64 = 0.9;
/// The share of a core above its usual load that shows a server to be working off a backlog.
const BACKLOG_CPU: f64 = 0.25;

pub struct Run<'a> {
    traffic: Traffic,
    fleet: Arc<Fleet>,
    servers: Box<dyn Deployment>,
    options: &'a Options,
    usual_cpu: f64,
}

impl<'a> Run<'a> {
    pub async fn start(
        fleet: Arc<Fleet>,
        mut servers: Box<dyn Deployment>,
        options: &'a Options,
    ) -> Result<Self> {
        fleet.for_each(Member::hold_lock).await?;
        let traffic = Traffic::start(fleet.clone(), Event::Steady.mix(options));
        let usual_cpu = cpu_share(&mut *servers, sleep(CALM_TIME)).await;
        // Whatever has gone wrong so far stays, and counts for the first event.
        let mut recorder = fleet.world.recorder();
        (recorder.tally.latencies, recorder.tally.lookups) = Default::default();
        drop(recorder);
        Ok(Self {
            traffic,
            fleet,
            servers,
            options,
            usual_cpu,
        })
    }

    pub async fn measure(&mut self, event: Event) -> Result<Row> {
        self.traffic = Traffic::start(self.fleet.clone(), event.mix(self.options));
        if self.options.plants_stale_read {
            self.plant_stale_read().await?;
        }
        let started = Instant::now();
        let (server_before, client_before) = (self.servers.cpu_time(), own_cpu_time());
        event.cause(&self.fleet, &mut *self.servers).await?;
        let cause = started.elapsed();
        let recovery = self.recover(event).await;
        Ok(Row {
            event,
            cause,
            recovery,
            length: started.elapsed(),
            server_cpu: self.servers.cpu_time() - server_before,
            client_cpu: own_cpu_time() - client_before,
            findings: self.fleet.world.checker.take(),
            tally: self.fleet.world.recorder().take(),
        })
    }

    /// Uses the least popular row, which a proper write is unlikely to refresh meanwhile.
    async fn plant_stale_read(&self) -> Result<()> {
        let (member, key) = (self.fleet.any_member(), self.options.entries - 1);
        member.lookup(key).await?;
        let row = &self.fleet.world.rows[key];
        row.acknowledge(row.commit());
        Ok(member.lookup(key).await?)
    }

    /// Returns the time until the last trouble, or `None` if there still is some at the limit. Also
    /// waits for work in the background, such as releases, which would count for the next event.
    async fn recover(&mut self, event: Event) -> Option<Duration> {
        let started = Instant::now();
        let mut calm_since = started;
        loop {
            let lookups = self.fleet.world.recorder().tally.lookups;
            let cpu = cpu_share(&mut *self.servers, sleep(SAMPLE_TIME)).await;
            let recorder = self.fleet.world.recorder();
            let is_under_way = match event {
                Event::Refill => recorder.tally.lookups.hit_ratio_since(lookups) < WARM,
                // Every holder has to learn of its loss.
                Event::Wipe => recorder.tally.lost_locks < self.options.clients,
                _ => false,
            };
            let troubled_at = is_under_way.then(Instant::now).or(recorder.troubled_at());
            calm_since = calm_since.max(troubled_at.unwrap_or(started));

            let is_calm = calm_since.elapsed() >= CALM_TIME;
            let has_backlog = event != Event::HotKeys && cpu > self.usual_cpu + BACKLOG_CPU;
            if calm_since - started > self.options.limit {
                return None;
            } else if is_calm && (!has_backlog || started.elapsed() > self.options.limit) {
                return Some(calm_since - started);
            }
        }
    }
}
