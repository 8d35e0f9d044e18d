//! The part of a fixture that is the same for every backend.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use anyhow::Result;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::read_file;

/// The formats that exist on every backend but MySQL. Format 0 exists only on Redis.
#[allow(dead_code, reason = "unused if MySQL is the only backend")]
pub const FORMATS: [u32; 5] = [1, 2, 3, 10, 11];

/// What a client left on a server, and what it was told.
#[derive(Deserialize)]
pub struct Fixture<S> {
    #[serde(flatten)]
    pub client: Written,
    pub server: S,
    captured_ms: i64,
    /// Added to absolute times, so that the data is as fresh as when it was captured.
    #[serde(skip)]
    pub age_ms: i64,
}

/// What the library returned to the client that wrote the data.
#[derive(Deserialize)]
pub struct Written {
    #[serde(skip)]
    pub format: u32,
    /// The fencing token of each lock.
    pub tokens: BTreeMap<String, i64>,
    /// The `Detached` of the lock `export`, as JSON.
    pub handle: Option<String>,
    /// The time of the run of the job `backup`.
    pub begun_ms: Option<u64>,
}

impl<S: DeserializeOwned> Fixture<S> {
    pub fn read(format: u32, backend: &str) -> Result<Self> {
        let path = format!("format-{format}/{backend}.json");
        println!("opening {path}");
        let mut fixture: Self = serde_json::from_str(&read_file(&path)?)?;
        fixture.client.format = format;
        fixture.age_ms = i64::try_from(UNIX_EPOCH.elapsed()?.as_millis())? - fixture.captured_ms;
        Ok(fixture)
    }

    /// Added to a token counter that follows the clock, which puts it a day ahead. Otherwise the
    /// clock would make tokens rise even if the counter were ignored.
    #[allow(dead_code, reason = "etcd and ZooKeeper have no such counter")]
    pub fn counter_shift(&self) -> i64 {
        const DAY_MS: i64 = 24 * 3600 * 1000;
        (self.age_ms.max(0) + DAY_MS) * 1000
    }
}
