//! The command line.

use std::fmt;
use std::num::NonZeroUsize;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::deployment::Kind;
use crate::event::Event;
use crate::traffic::Rates;

pub const USAGE: &str = "\
Usage: cargo bench --bench fleet -- [OPTIONS]

  --deployment NAME   redis, sentinel, cluster, or postgres with that feature [redis]
  --clients N         [50]
  --entries N         Keys that every client caches [2000]
  --written N         Keys that every client has written before the first event [0]
  --events A,B,..     Of steady, hot-keys, kills, reconnect, stall, restart, failover, deploy, clear,
                      refill, fill and wipe [all that the deployment supports]
  --limit TIME        The longest wait for a recovery [60s]
  --plant-stale-read  Changes a row without its lock in each event, which must fail the run

Calls a second, in the whole fleet:
  --lookups N         [1000]
  --surge N           Lookups during `refill` [10000]
  --writes N          [2]
  --jobs N            [10]
  --nested N          [50]
";

pub struct Options {
    pub deployment: Kind,
    pub clients: usize,
    pub entries: usize,
    pub written: usize,
    pub events: Vec<Event>,
    pub limit: Duration,
    pub plants_stale_read: bool,
    pub rates: Rates,
    pub surge: usize,
}

impl Options {
    pub fn parse(args: &[String]) -> Result<Self> {
        let mut options = Self {
            deployment: Kind::Redis,
            clients: 50,
            entries: 2000,
            written: 0,
            events: Vec::new(),
            limit: Duration::from_secs(60),
            plants_stale_read: false,
            rates: Rates {
                lookups: 1000,
                writes: 2,
                jobs: 10,
                nested: 50,
            },
            surge: 10_000,
        };
        let mut args = args.iter();
        while let Some(flag) = args.next() {
            if flag == "--plant-stale-read" {
                options.plants_stale_read = true;
                continue;
            }
            let value = args.next().map_or("", String::as_str);
            options
                .set(flag, value)
                .with_context(|| format!("invalid {flag} {value:?} (see --help)"))?;
        }

        let Self {
            deployment, events, ..
        } = &mut options;
        if events.is_empty() {
            events.extend(Event::ALL.into_iter().filter(|it| it.applies_to(*deployment)));
        }
        if let Some(event) = events.iter().find(|it| !it.applies_to(*deployment)) {
            bail!(
                "{deployment:?} has no event {} (choose another --deployment)",
                event.name()
            );
        }
        let failovers = events.iter().filter(|it| **it == Event::Failover).count();
        ensure!(
            failovers <= 1,
            "a primary has one replica, so list `failover` only once"
        );
        Ok(options)
    }

    fn set(&mut self, flag: &str, value: &str) -> Result<()> {
        let positive = || value.parse().map(NonZeroUsize::get);
        match flag {
            "--deployment" => self.deployment = value.parse()?,
            "--clients" => self.clients = positive()?,
            "--entries" => self.entries = positive()?,
            "--written" => self.written = value.parse()?,
            "--events" => self.events = value.split(',').map(str::parse).collect::<Result<_>>()?,
            "--limit" => self.limit = humantime::parse_duration(value)?,
            "--lookups" => self.rates.lookups = positive()?,
            "--surge" => self.surge = positive()?,
            "--writes" => self.rates.writes = value.parse()?,
            "--jobs" => self.rates.jobs = value.parse()?,
            "--nested" => self.rates.nested = value.parse()?,
            _ => bail!("unknown option"),
        }
        Ok(())
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rates {
            lookups,
            writes,
            jobs,
            nested,
        } = self.rates;
        write!(
            f,
            "{:?}, {} clients with {} entries each. \
             A second: {lookups} lookups, {writes} writes, {jobs} jobs and {nested} nested calls.",
            self.deployment, self.clients, self.entries
        )
    }
}
