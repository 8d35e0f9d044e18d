// Signals are labelled tickets, which each build must read as the other means them. Included by
// `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::time::Duration;

use anyhow::{Context, Result};
use support::time::with_timeout;
use tokio::sync::Barrier;
use tokio::time::sleep;

/// A writer that gets no answer has stepped aside by then, also if it allows for a polling reader.
const LONGER_THAN_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

struct Clients {
    first: first_build::Client,
    second: second_build::Client,
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let clients = Clients {
        first: first_build::Client::connect(url).namespace(namespace).await?,
        second: second_build::Client::connect(url).namespace(namespace).await?,
    };
    tokio::try_join!(
        clients.slow_load_answers_a_writer(),
        clients.probe_finds_a_cycle()
    )?;
    Ok(())
}

impl Clients {
    /// A stall of the machine also makes the writer step aside, so it gets several attempts.
    async fn slow_load_answers_a_writer(&self) -> Result<()> {
        for attempt in 0..10 {
            if self.writer_stays_queued(&attempt.to_string()).await? {
                return Ok(());
            }
        }
        anyhow::bail!("the writer takes a running load for dead")
    }

    async fn writer_stays_queued(&self, key: &str) -> Result<bool> {
        let cache = self.first.cache::<u8>("reports", 16);
        let writer = self.second.cache::<u8>("reports", 16).write(key).label("writer");
        let (mut write, mut is_queued) = (None, false);
        let slow_load = async {
            write = Some(tokio::spawn(async move {
                anyhow::Ok(writer.await?.unlock().await?)
            }));
            sleep(LONGER_THAN_HEARTBEAT_TIMEOUT).await;
            let locks = self.second.inspect(&format!("reports:{key}")).await?;
            let mut waiters = locks.iter().flat_map(|lock| &lock.waiters);
            is_queued = waiters.any(|it| it.label.as_deref() == Some("writer"));
            anyhow::Ok(1)
        };
        let loaded = cache.get(key, slow_load).await;
        with_timeout("the writer", write.context("the load ran")?).await??;
        assert_eq!(*cache.get(key, async { anyhow::Ok(2) }).await?, 2);
        Ok(is_queued && loaded.is_ok())
    }

    /// Unless the second build relays the probe of the first, the lookup waits for two minutes.
    async fn probe_finds_a_cycle(&self) -> Result<()> {
        let (cache, both_hold) = (self.first.cache::<u8>("stock", 8), Barrier::new(2));
        let job = self.first.lock("ledger").call(async |_| {
            both_hold.wait().await;
            cache.get("ink", async { Ok::<_, first_build::LockError>(1) }).await
        });
        let write = self.second.cache::<u8>("stock", 8).write("ink").call(async |_| {
            both_hold.wait().await;
            anyhow::Ok(self.second.lock("ledger").await?.unlock().await?)
        });
        let both = async { tokio::join!(job, write) };
        let (job, write) = with_timeout("the end of the cycle", both).await;
        assert!(
            matches!(job, Err(first_build::LockError::TimedOut { .. })),
            "{job:?}"
        );
        write
    }
}
