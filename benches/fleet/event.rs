//! What happens to the fleet, and under which traffic.
//!
//! | Event | Cause |
//! |---|---|
//! | `steady` | None |
//! | `hot-keys` | All lookups go to four keys, with one write per hundred |
//! | `kills` | Three further processes cache every key and are killed, 10 s apart |
//! | `reconnect` | The servers close every client's connection |
//! | `stall` | The primaries are stopped for 5 s. On PostgreSQL, the table is locked |
//! | `restart` | A single server restarts with its data |
//! | `failover` | With Sentinel or Cluster, a primary is killed, and counts as down after 3 s |
//! | `deploy` | All clients are replaced, four at a time. A new one fills its cache before the old one closes |
//! | `clear` | Every row changes, and one client calls `clear_everywhere` |
//! | `refill` | The same under 10,000 lookups a second with a timeout of 500 ms, and no writes |
//! | `fill` | Every client caches every key again, in batches |
//! | `wipe` | A single server restarts without its data |
//!
//! `hot-keys` shows the hit ratio of a fleet that has settled, whereas the other events start from filled
//! caches. The lookups of `refill` are spread evenly over 20,000 of the fleet's entries.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::deployment::{Data, Deployment, Kind};
use crate::fleet::Fleet;
use crate::member::Member;
use crate::options::Options;
use crate::traffic::{Distribution, Mix};
use crate::victim;

const STEADY_TIME: Duration = Duration::from_secs(5);
/// So few that the hit ratio settles within a second.
const HOT_KEYS: usize = 4;
const KILLS: usize = 3;
const KILL_INTERVAL: Duration = Duration::from_secs(10);
const STALL_TIME: Duration = Duration::from_secs(5);
const REFILL_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq)]
pub enum Event {
    Steady,
    HotKeys,
    Kills,
    Reconnect,
    Stall,
    Restart,
    Failover,
    Deploy,
    Clear,
    Refill,
    Fill,
    Wipe,
}

impl Event {
    /// In this order, each event that depends on the caches' size finds them full.
    pub const ALL: [Self; 12] = [
        Self::Steady,
        Self::HotKeys,
        Self::Kills,
        Self::Reconnect,
        Self::Stall,
        Self::Restart,
        Self::Failover,
        Self::Deploy,
        Self::Clear,
        Self::Refill,
        Self::Fill,
        Self::Wipe,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::HotKeys => "hot-keys",
            Self::Kills => "kills",
            Self::Reconnect => "reconnect",
            Self::Stall => "stall",
            Self::Restart => "restart",
            Self::Failover => "failover",
            Self::Deploy => "deploy",
            Self::Clear => "clear",
            Self::Refill => "refill",
            Self::Fill => "fill",
            Self::Wipe => "wipe",
        }
    }

    pub fn applies_to(self, deployment: Kind) -> bool {
        match self {
            Self::Restart | Self::Wipe => !deployment.has_replicas(),
            Self::Failover => deployment.has_replicas(),
            _ => true,
        }
    }

    pub fn mix(self, options: &Options) -> Mix {
        let mut mix = Mix {
            rates: options.rates,
            keys: Distribution::zipf(options.entries),
            lookup_timeout: None,
        };
        match self {
            Self::HotKeys => {
                mix.rates.writes = mix.rates.lookups.div_ceil(100);
                mix.keys = Distribution::uniform(HOT_KEYS.min(options.entries));
            }
            Self::Refill => {
                (mix.rates.lookups, mix.rates.writes) = (options.surge, 0);
                // Each member needs each key every two seconds, so only the server limits the refill.
                let keys = 2 * options.surge / options.clients;
                mix.keys = Distribution::uniform(keys.clamp(1, options.entries));
                mix.lookup_timeout = Some(REFILL_TIMEOUT);
            }
            _ => {}
        }
        mix
    }

    /// Returns once the cause is over, and the fleet can start to recover.
    pub async fn cause(self, fleet: &Fleet, servers: &mut dyn Deployment) -> Result<()> {
        match self {
            Self::Steady | Self::HotKeys => sleep(STEADY_TIME).await,
            Self::Kills => kill_members(fleet).await?,
            Self::Reconnect => servers.disconnect_clients().await?,
            Self::Stall => servers.stall(STALL_TIME).await?,
            Self::Restart => servers.restart(Data::Kept).await?,
            Self::Failover => servers.fail_over().await?,
            Self::Deploy => fleet.replace_all().await?,
            Self::Clear | Self::Refill => fleet.world.record(fleet.any_member().migrate().await),
            Self::Fill => fleet.world.record(fleet.for_each(Member::fill).await),
            Self::Wipe => servers.restart(Data::Lost).await?,
        }
        Ok(())
    }
}

impl FromStr for Event {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Self> {
        let event = Self::ALL.into_iter().find(|event| event.name() == name);
        event.with_context(|| format!("unknown event {name:?}"))
    }
}

async fn kill_members(fleet: &Fleet) -> Result<()> {
    let mut ticks = interval(KILL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..KILLS {
        ticks.tick().await;
        victim::start(fleet).await?.kill();
    }
    Ok(())
}
