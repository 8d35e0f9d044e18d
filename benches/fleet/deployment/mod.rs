//! The servers of a run, and their faults. They use free loopback ports, and are killed on drop.

#[cfg(feature = "postgres")]
mod postgres;
mod redis;

use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use async_trait::async_trait;

use self::redis::Redis;

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Redis,
    Sentinel,
    Cluster,
    #[cfg(feature = "postgres")]
    Postgres,
}

impl Kind {
    pub fn has_replicas(self) -> bool {
        matches!(self, Self::Sentinel | Self::Cluster)
    }

    pub async fn start(self) -> Result<Box<dyn Deployment>> {
        Ok(match self {
            Self::Redis => Box::new(Redis::single()?),
            Self::Sentinel => Box::new(Redis::sentinel().await?),
            Self::Cluster => Box::new(Redis::cluster().await?),
            #[cfg(feature = "postgres")]
            Self::Postgres => Box::new(postgres::Postgres::start().await?),
        })
    }
}

impl FromStr for Kind {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Self> {
        Ok(match name {
            "redis" => Self::Redis,
            "sentinel" => Self::Sentinel,
            "cluster" => Self::Cluster,
            #[cfg(feature = "postgres")]
            "postgres" => Self::Postgres,
            _ => bail!("this build has no such deployment"),
        })
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum Data {
    Kept,
    Lost,
}

/// Each fault returns once the servers accept requests again.
#[async_trait(?Send)]
pub trait Deployment {
    fn url(&self) -> String;

    /// Returns the total of all servers so far, including replicas.
    fn cpu_time(&mut self) -> Duration;

    /// Returns the size of the data on the primaries, plus a constant.
    async fn stored_bytes(&self) -> Result<i64>;

    async fn disconnect_clients(&mut self) -> Result<()>;

    async fn stall(&mut self, time: Duration) -> Result<()>;

    async fn restart(&mut self, data: Data) -> Result<()>;

    /// Kills a primary, which stays down.
    async fn fail_over(&mut self) -> Result<()>;
}

/// Returns the share of a core that the servers use during `period`.
pub async fn cpu_share(servers: &mut dyn Deployment, period: impl Future<Output = ()>) -> f64 {
    let (started, before) = (Instant::now(), servers.cpu_time());
    period.await;
    (servers.cpu_time() - before).div_duration_f64(started.elapsed())
}
