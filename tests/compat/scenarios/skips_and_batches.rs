// Jobs that are skipped because they are running or have run, and lookups of many keys. Included by
// `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::future::ready;
use std::time::Duration;

use anyhow::Result;
use support::time::with_timeout;

/// No stall of the machine ends a cache's lease of this length. etcd and ZooKeeper use the client's.
const CACHE_LEASE: Duration = Duration::from_secs(300);

struct Clients {
    first: first_build::Client,
    second: second_build::Client,
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let clients = Clients {
        first: first_build::Client::connect(url).namespace(namespace).await?,
        second: second_build::Client::connect(url).namespace(namespace).await?,
    };
    clients.running_job_is_skipped().await?;
    if !url.starts_with("redisson") {
        clients.periodic_slot_runs_once().await?;
        let is_ephemeral = url.starts_with("etcd") || url.starts_with("zookeeper");
        let lease = (!is_ephemeral).then_some(CACHE_LEASE);
        clients.batch_is_invalidated_and_cleared(lease).await?;
    }
    Ok(())
}

impl Clients {
    async fn running_job_is_skipped(&self) -> Result<()> {
        let theirs = self.second.lock("outbox:eu");
        let attempt = || theirs.try_call(async |held| anyhow::Ok(held.token()));
        let running = self.first.lock("outbox:eu").try_call(async |held| {
            assert_eq!(attempt().await?, None);
            anyhow::Ok(held.token())
        });
        let token = running.await?;
        assert!(token.is_some() && attempt().await? > token);
        Ok(())
    }

    async fn periodic_slot_runs_once(&self) -> Result<()> {
        // The current period ends in 2049.
        let period = Duration::from_secs(40 * 365 * 86_400);
        let (first, second) = (self.first.lock("periodic"), self.second.lock("periodic"));
        let ran = first.call_once(first_build::current_slot(period)?, async |_| anyhow::Ok(()));
        assert_eq!(ran.await?, Some(()));
        let ran = second.call_once(
            second_build::current_slot(period)?,
            async |_| anyhow::Ok(()),
        );
        assert_eq!(ran.await?, None);
        Ok(())
    }

    /// Both builds must agree on the locks that stand for the cache as a whole.
    async fn batch_is_invalidated_and_cleared(&self, lease: Option<Duration>) -> Result<()> {
        let mut reader = self.first.cache::<u8>("catalog", 8);
        if let Some(lease) = lease {
            reader = reader.lease(lease);
        }
        let writer = self.second.cache::<u8>("catalog", 8);
        let get = async |value: u8| {
            let load = move |keys: Vec<String>| {
                ready(anyhow::Ok(keys.into_iter().map(move |key| (key, value))))
            };
            let found = reader.get_many_with(["ink", "pen"], load).await?;
            anyhow::Ok([*found["ink"], *found["pen"]])
        };
        assert_eq!((get(1).await?, get(2).await?), ([1, 1], [1, 1]));

        with_timeout("the write", writer.write("ink").lock()).await?.unlock().await?;
        assert_eq!(reader.get_if_cached("ink"), None);
        assert_eq!(get(3).await?, [3, 1]);

        with_timeout("the clearing", writer.clear_everywhere()).await?;
        assert_eq!(reader.get_if_cached("pen"), None);
        assert_eq!(get(4).await?, [4, 4]);
        Ok(())
    }
}
