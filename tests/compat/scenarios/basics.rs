// Exclusion, handoffs, tokens, permits, fenced and cached values, kept holds and owners. Included
// by `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use support::progress::while_rising;
use support::time::with_timeout;
use tokio::time::sleep;

struct Clients {
    first: first_build::Client,
    second: second_build::Client,
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let first = first_build::Client::connect(url).namespace(namespace).await?;
    let held_throughout = first.lock("throughout").await?;
    let second = second_build::Client::connect(url).namespace(namespace).await?;
    let clients = Clients { first, second };

    clients.locks_exclude_and_hand_off().await?;
    clients.tokens_rise_under_contention().await?;
    clients.readers_share().await?;
    // The remaining scenarios run wherever the backend has the feature.
    if !url.starts_with("redisson") {
        clients.semaphores_share_permits().await?;
        clients.fenced_values_are_shared().await?;
        clients.write_invalidates_cache().await?;
    }
    if !url.starts_with("zookeeper") {
        clients.kept_hold_excludes().await?;
    }
    if !url.starts_with("etcd") && !url.starts_with("zookeeper") {
        clients.owner_reenters().await?;
    }

    assert!(clients.second.lock("throughout").try_lock().await?.is_none());
    Ok(held_throughout.unlock().await?)
}

impl Clients {
    async fn locks_exclude_and_hand_off(&self) -> Result<()> {
        let Self { first, second } = self;
        for (name, held, requested) in [
            ("plain", first.lock("plain"), second.lock("plain")),
            ("ü {a}%", first.lock("ü {a}%"), second.lock("ü {a}%")),
            ("fair", first.fair_lock("fair"), second.fair_lock("fair")),
            (
                "rw",
                first.rw_lock("rw").read(),
                second.rw_lock("rw").write(),
            ),
            (
                "wr",
                first.rw_lock("wr").write(),
                second.rw_lock("wr").read(),
            ),
            ("b", first.lock_all(["a", "b"]), second.lock_all(["b", "c"])),
        ] {
            let guard = held.await?;
            let token = guard.token();
            assert!(requested.try_lock().await?.is_none(), "{name}");
            let waiter = tokio::spawn(requested.lock());
            wait_for_waiters!(first, name, 1).await;
            assert!(!waiter.is_finished(), "{name}");
            guard.unlock().await?;
            let next = with_timeout("the handoff", waiter).await??;
            assert!(next.token() > token, "{name}");
            next.unlock().await?;
        }
        Ok(())
    }

    async fn tokens_rise_under_contention(&self) -> Result<()> {
        let is_held = AtomicBool::new(false);
        let last_token = AtomicI64::new(0);
        let critical_section = async |token| {
            assert!(!is_held.swap(true, SeqCst), "two holders");
            assert!(last_token.swap(token, SeqCst) < token, "the token fell");
            sleep(Duration::from_millis(1)).await;
            is_held.store(false, SeqCst);
        };
        let alternate = async |_| {
            for _ in 0..25 {
                let guard = self.first.lock("hot").await?;
                critical_section(guard.token()).await;
                guard.unlock().await?;
                let guard = self.second.lock("hot").await?;
                critical_section(guard.token()).await;
                guard.unlock().await?;
            }
            anyhow::Ok(())
        };
        let workload = try_join_all((0..6).map(alternate));
        while_rising(|| last_token.load(SeqCst), workload).await?;
        Ok(())
    }

    async fn readers_share(&self) -> Result<()> {
        let _reader = self.first.rw_lock("shared").read().await?;
        assert!(self.second.rw_lock("shared").read().try_lock().await?.is_some());
        Ok(())
    }

    async fn semaphores_share_permits(&self) -> Result<()> {
        let _two = self.first.semaphore("pool", 3).weight(2).await?;
        let pool = self.second.semaphore("pool", 3);
        assert!(pool.clone().weight(2).try_lock().await?.is_none());
        assert!(pool.try_lock().await?.is_some());
        Ok(())
    }

    async fn fenced_values_are_shared(&self) -> Result<()> {
        let (first, second) = (self.first.fenced("stock"), self.second.fenced("stock"));
        let early = self.first.lock("stock").await?.token();
        first.set(early, "11 pairs").await?;
        assert_eq!(second.peek().await?.as_deref(), Some("11 pairs"));
        assert_eq!(
            second.set(early - 1, "stale").await,
            Err(second_build::LockError::Lost)
        );

        let late = self.second.lock("stock").await?.token();
        second.set(late, "10 pairs").await?;
        assert_eq!(
            first.set(early, "stale").await,
            Err(first_build::LockError::Lost)
        );
        assert_eq!(first.peek().await?.as_deref(), Some("10 pairs"));
        Ok(())
    }

    async fn write_invalidates_cache(&self) -> Result<()> {
        let cached = self.first.rw_lock("price").cached();
        assert_eq!(*cached.get(async { anyhow::Ok(1) }).await?, 1);
        let write = self.second.rw_lock("price").write();
        with_timeout("the cache to release", write.lock()).await?.unlock().await?;
        assert_eq!(*cached.get(async { anyhow::Ok(2) }).await?, 2);
        Ok(())
    }

    async fn kept_hold_excludes(&self) -> Result<()> {
        let guard = self.first.lock("kept").await?;
        let token = guard.token();
        guard.keep_for(Duration::from_secs(600)).await?;

        let lock = self.second.lock("kept");
        assert!(lock.try_lock().await?.is_none());
        let seen = self.second.inspect("kept").await?.remove(0);
        assert!(seen.holders[0].client.ends_with("/kept"));
        assert!(seen.holders[0].left > Some(Duration::from_secs(500)));
        self.second.force_release(&seen).await?;
        assert!(with_timeout("the forced release", lock.lock()).await?.token() > token);
        Ok(())
    }

    async fn owner_reenters(&self) -> Result<()> {
        let id = "tenant 7: 100% ü";
        let outer = first_build::Owner::from(id).scope(self.first.lock("owned")).await?;
        let lock = self.second.lock("owned");
        let inner = second_build::Owner::from(id).scope(lock.try_lock()).await?;
        assert_eq!(inner.map(|guard| guard.token()), Some(outer.token()));
        assert!(second_build::Owner::new().scope(lock.try_lock()).await?.is_none());
        Ok(())
    }
}
