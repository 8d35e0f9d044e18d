//! Gives an expiry to the pinned hashes that no release has emptied.
//!
//! A crashed holder cannot list its keys, and a list on the server would add a command to every
//! acquire. So one client at a time scans the whole database. A pass handles every key that it finds,
//! and therefore keeps up with any producer. It pauses after each page, and rests for longer than it
//! has run, which bounds its share of the server's time. The cursor is stored, so that short-lived
//! clients continue each other's pass.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::backend::redis::epoch::keeper::Keeper;
use crate::backend::redis::keys::Keys;
use crate::backend::redis::raw::RawConnection;
use crate::backend::redis::scripts::{SWEEP, ScriptCall};
use crate::protocol::{BackendError, Result, codec};
use crate::runtime::join_all;

/// The shortest rest between passes.
const INTERVAL: Duration = Duration::from_secs(15);
/// How long the others wait for a client that stops in the middle of a pass.
const TURN: Duration = Duration::from_secs(1);
/// A rest is at least this many times as long as its pass, up to the maximum.
const REST_FACTOR: u32 = 3;
const MAX_REST: Duration = Duration::from_secs(600);
const PAUSE_PER_PAGE: Duration = Duration::from_millis(5);
const PAUSE_PER_KEY: Duration = Duration::from_micros(50);
/// Small enough that a call does not block the server for long.
const KEYS_PER_CALL: usize = 100;

pub struct Sweep<'a> {
    pub raw: &'a RawConnection,
    pub keeper: &'a Keeper,
    pub keys: &'a Keys,
}

impl Sweep<'_> {
    pub async fn run(&self) -> Infallible {
        let mut has_warned = false;
        loop {
            let pause = self.take_turn().await.unwrap_or_else(|error| {
                if matches!(error, BackendError::Permanent(_))
                    && !std::mem::replace(&mut has_warned, true)
                {
                    let server = &self.raw.address;
                    tracing::warn!("{server}: cannot free the keys of crashed holders: {error}");
                }
                INTERVAL
            });
            sleep(pause).await;
        }
    }

    /// Returns how long to wait for the next one.
    async fn take_turn(&self) -> Result<Duration> {
        // The holds of a snapshot can look abandoned until they are reclaimed.
        self.keeper.until_open().await;
        let Some(key) = self.keeper.gate().key() else {
            return Ok(TURN);
        };
        let epoch = [key.to_string()];
        let reply = self.call(&epoch, &["turn", &millis(TURN)]).await?;
        let mut cursor = match &reply[..] {
            [word, cursor] if word == "scan" => cursor.clone(),
            [_, wait] => return Ok(wait.parse().map_or(INTERVAL, Duration::from_millis)),
            _ => return Err(codec::unexpected_reply(&reply.join(" "))),
        };
        let (glob, started) = (self.keys.glob(), Instant::now());
        loop {
            let scan = [
                "SCAN", &cursor, "MATCH", &glob, "COUNT", "1000", "TYPE", "hash",
            ];
            let mut page = self.raw.send(&scan).await?.into_iter();
            cursor = page.next().ok_or_else(|| codec::unexpected_reply(""))?;
            let found = Vec::from_iter(page.filter(|key| self.keys.may_be_pinned(key)));
            for keys in found.chunks(KEYS_PER_CALL) {
                self.expire(keys).await;
            }
            let rest = match cursor == "0" {
                true => (started.elapsed() * REST_FACTOR).clamp(INTERVAL, MAX_REST),
                false => TURN,
            };
            self.call(&epoch, &["save", &millis(rest), &cursor]).await?;
            if cursor == "0" {
                return Ok(rest);
            }
            sleep(PAUSE_PER_PAGE + PAUSE_PER_KEY * found.len() as u32).await;
        }
    }

    /// A key that fails is left to the next pass.
    async fn expire(&self, keys: &[String]) {
        // A cluster, a sharding proxy or one denied key fails the whole call.
        if keys.len() == 1 || self.call(keys, &["expire"]).await.is_err() {
            join_all(keys.chunks(1).map(|key| self.call(key, &["expire"]))).await;
        }
    }

    async fn call(&self, keys: &[String], arguments: &[&str]) -> Result<Vec<String>> {
        let call = ScriptCall::new(&SWEEP, keys, arguments);
        Ok(self.raw.exchange_boxed(&call.command).await?.to_vec())
    }
}

fn millis(duration: Duration) -> String {
    duration.as_millis().to_string()
}
