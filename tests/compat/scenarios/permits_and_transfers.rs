// Resized semaphores, partial releases, downgrades and detached holds, and also elections, keyed
// caches and deleted values. Included by `rolling_upgrade.rs`, which defines `first_build` and
// `second_build`.

use std::time::Duration;

use anyhow::{Context, Result};
use second_build::LockError;
use support::time::with_timeout;

const HOUR: Duration = Duration::from_secs(3600);

struct Clients {
    first: first_build::Client,
    second: second_build::Client,
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let clients = Clients {
        first: first_build::Client::connect(url).namespace(namespace).await?,
        second: second_build::Client::connect(url).namespace(namespace).await?,
    };
    let is_ephemeral = url.starts_with("etcd") || url.starts_with("zookeeper");
    let is_redisson = url.starts_with("redisson");

    if !is_ephemeral {
        clients.downgrade_admits_only_readers().await?;
    }
    if !is_redisson {
        clients.leadership_passes_on().await?;
        clients.write_invalidates_keyed_cache().await?;
    }
    if !is_ephemeral && !is_redisson {
        clients.resized_semaphore_is_shared().await?;
        clients.partial_release_admits_a_waiter().await?;
        clients.detached_handles_resume().await?;
        clients.deleted_value_keeps_its_token().await?;
    }
    Ok(())
}

impl Clients {
    async fn downgrade_admits_only_readers(&self) -> Result<()> {
        let mut guard = self.first.rw_lock("downgraded").write().await?;
        let token = guard.token();
        guard.downgrade().await?;
        let lock = self.second.rw_lock("downgraded");
        let reader = lock.read().try_lock().await?.context("a second reader")?;
        reader.unlock().await?;
        assert!(lock.write().try_lock().await?.is_none());
        guard.unlock().await?;
        assert!(with_timeout("the writer", lock.write().lock()).await?.token() > token);
        Ok(())
    }

    async fn leadership_passes_on(&self) -> Result<()> {
        let (first, second) = (self.first.election("chair"), self.second.election("chair"));
        let term = first.campaign("host 1: ü").await?;
        let candidate = tokio::spawn({
            let second = second.clone();
            async move { second.campaign("host 2").await }
        });
        wait_for_waiters!(self.first, "chair", 1).await;
        let leader = second.leader().await?.context("the first leader")?;
        assert_eq!((&*leader.value, leader.token), ("host 1: ü", term.token()));
        assert!(!candidate.is_finished());

        let seen = first.leader().await?;
        term.unlock().await?;
        let term = with_timeout("the second term", candidate).await??;
        assert!(term.token() > leader.token);
        let successor = with_timeout("the change", first.changed(seen.as_ref())).await?;
        let successor = successor.context("the second leader")?;
        assert_eq!(
            (&*successor.value, successor.token),
            ("host 2", term.token())
        );
        term.unlock().await?;
        assert_eq!(first.leader().await?, None);
        Ok(())
    }

    async fn write_invalidates_keyed_cache(&self) -> Result<()> {
        let cache = self.first.cache("users", 10);
        for key in ["ann", "bob"] {
            assert_eq!(*cache.get(key, async { anyhow::Ok(1) }).await?, 1);
        }
        let write = self.second.cache::<u8>("users", 10).write("ann");
        let guard = with_timeout("the cache to release", write.lock()).await?;
        guard.unlock().await?;
        assert_eq!(*cache.get("ann", async { anyhow::Ok(2) }).await?, 2);
        assert_eq!(*cache.get("bob", async { anyhow::Ok(2) }).await?, 1);
        Ok(())
    }

    async fn resized_semaphore_is_shared(&self) -> Result<()> {
        let (admin, pool) = (
            self.first.semaphore("sized", 2),
            self.second.semaphore("sized", 2),
        );
        let two = admin.clone().weight(2).await?;
        let token = two.token();
        let waiter = tokio::spawn(pool.lock());
        wait_for_waiters!(self.first, "sized", 1).await;
        admin.resize(3).await?;
        let third = with_timeout("growth to admit the waiter", waiter).await??;
        assert!(pool.try_lock().await?.is_none());

        admin.resize(1).await?;
        two.unlock().await?;
        assert!(pool.try_lock().await?.is_none());
        third.unlock().await?;

        // The size outlasts the holders.
        let only = with_timeout("the only permit", pool.lock()).await?;
        assert!(only.token() > token);
        assert_eq!(pool.available_permits().await?, 0);
        assert!(pool.try_lock().await?.is_none());
        assert!(admin.try_lock().await?.is_none());

        // One build removes the size that the other stored.
        pool.resize(2).await?;
        assert_eq!(admin.available_permits().await?, 1);
        assert!(admin.try_lock().await?.is_some());
        Ok(only.unlock().await?)
    }

    async fn partial_release_admits_a_waiter(&self) -> Result<()> {
        let mut guard = self.first.semaphore("partial", 5).weight(5).await?;
        let pool = self.second.semaphore("partial", 5);
        let waiter = tokio::spawn(pool.clone().weight(2).lock());
        wait_for_waiters!(self.first, "partial", 1).await;
        guard.release_permits(2).await?;
        let _two = with_timeout("the released permits", waiter).await??;
        assert!(pool.try_lock().await?.is_none());
        Ok(guard.unlock().await?)
    }

    async fn detached_handles_resume(&self) -> Result<()> {
        let Self { first, second } = self;
        let name = "moved ü";
        for lock in [
            first.lock(name),
            first.fair_lock(name).lease(Duration::from_secs(45)),
            first.rw_lock(name).write(),
            first.rw_lock(name).read(),
            first.semaphore(name, 5).weight(3),
            first.lock_all([name, "moved too"]),
        ] {
            let guard = with_timeout("the lock", lock.lock()).await?;
            let (token, permits) = (guard.token(), guard.permits());
            let names = guard.name().to_owned();
            let waiter = tokio::spawn(second.rw_lock(name).write().lock());
            wait_for_waiters!(self.first, name, 1).await;

            let sent = serde_json::to_string(&guard.detach(HOUR).await?)?;
            let guard = second.resume(&serde_json::from_str(&sent)?).await?;
            assert_eq!((guard.token(), guard.permits()), (token, permits), "{sent}");
            assert_eq!(guard.name(), names);
            let again = first.resume(&serde_json::from_str(&sent)?).await;
            assert_eq!(again.err(), Some(first_build::LockError::Lost), "{sent}");

            let returned = serde_json::to_string(&guard.detach(HOUR).await?)?;
            let guard = first.resume(&serde_json::from_str(&returned)?).await?;
            assert_eq!(
                (guard.token(), guard.permits()),
                (token, permits),
                "{returned}"
            );
            assert!(!waiter.is_finished(), "{sent}");
            guard.unlock().await?;
            let next = with_timeout("the handoff", waiter).await??;
            assert!(next.token() > token, "{sent}");
            next.unlock().await?;
        }
        Ok(())
    }

    async fn deleted_value_keeps_its_token(&self) -> Result<()> {
        let (first, second) = (self.first.fenced("gone"), self.second.fenced("gone"));
        second.set(10, "value").await?;
        first.delete(20).await?;
        assert_eq!(second.peek().await?, None);
        assert_eq!(second.set(19, "stale").await, Err(LockError::Lost));
        second.set(21, "").await?;
        assert_eq!(first.peek().await?.as_deref(), Some(""));
        Ok(())
    }
}
