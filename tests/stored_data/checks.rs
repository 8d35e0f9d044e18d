//! What the public API must make of each kind of stored data.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use lockwright::{Client, LockError, LockInfo, Owner};
use support::time::with_timeout;
use tokio::sync::mpsc;

use crate::fixture::Written;

const HOUR: Duration = Duration::from_secs(3600);
const VALUE: &str = " two lines,\r\nspaces and 日本語 ";
const LABEL: &str = "job: ü 7";
/// 2025-03-01T03:00:00Z, the slot that each job has completed.
const SLOT: Duration = Duration::from_secs(1_740_798_000);

/// Checks everything that the fixture's format can store on the backend at `url`. The loader has
/// raised the token counters by `counter_shift`.
pub async fn assert_opens_whole(url: &str, written: &Written, counter_shift: i64) -> Result<()> {
    let data = Data {
        client: Client::connect(url).await?,
        url,
        written,
        counter_shift,
    };
    let format = written.format;
    let has_values = !data.is_on(&["redisson", "redlock"]);
    let has_kept_holds = format >= 1 && !data.is_on(&["zookeeper"]);
    let has_owners = format >= 1 && data.is_on(&["redis", "redisson", "postgres", "mysql"]);
    let has_sizes = format >= 2 && data.is_on(&["redis", "postgres", "mysql"]);

    let held = [
        ("catalog", has_kept_holds),
        ("export", has_sizes),
        ("kept", has_kept_holds),
        ("owned", has_owners),
        ("paused", has_sizes && format >= 3),
        ("seats", has_kept_holds && has_values),
    ];
    let held = held.into_iter().filter_map(|(name, is_held)| is_held.then_some(name));
    assert_eq!(data.listed().await?, Vec::from_iter(held));

    // No other lock may come first: it could raise a counter that all locks share.
    let token = data.acquire_with_larger_token("stock").await?;
    if has_values {
        data.values_keep_their_tokens(token).await?;
    }
    if has_kept_holds {
        data.kept_hold_excludes().await?;
        data.kept_read_admits_only_readers().await?;
    }
    if has_kept_holds && has_values {
        data.kept_permits_count().await?;
    }
    if has_owners {
        data.owner_reenters().await?;
    }
    if has_sizes {
        data.deleted_value_keeps_its_token(token).await?;
        data.size_applies().await?;
        data.detached_hold_resumes().await?;
    }
    if has_sizes && format >= 3 {
        data.pause_lasts_until_a_resize().await?;
    }
    if has_values && format >= 3 {
        data.completed_slot_is_skipped().await?;
        #[cfg(feature = "cli")]
        data.command_continues_a_compact_date().await?;
    }
    if has_values && format >= 10 {
        data.reset_jobs_run_again().await?;
    }
    if has_values && format >= 11 {
        data.begun_run_is_retried().await?;
    }
    data.client.close().await;
    Ok(())
}

struct Data<'a> {
    client: Client,
    url: &'a str,
    written: &'a Written,
    counter_shift: i64,
}

impl Data<'_> {
    fn is_on(&self, schemes: &[&str]) -> bool {
        self.url.split_once(':').is_some_and(|(scheme, _)| schemes.contains(&scheme))
    }

    fn label(&self) -> Option<&str> {
        (self.written.format >= 3).then_some(LABEL)
    }

    /// From format 2 on, an owner with a NUL is escaped.
    fn owner(&self) -> Owner {
        match self.written.format {
            1 => Owner::from("worker 7"),
            _ => Owner::from("worker\0 100%"),
        }
    }

    async fn listed(&self) -> Result<Vec<String>> {
        let locks = self.client.inspect("*").await?;
        Ok(locks.into_iter().map(|lock| lock.name).collect())
    }

    /// Returns a lock whose only holder has most of its 24 hours left.
    async fn inspect_kept(&self, name: &str) -> Result<LockInfo> {
        let seen = self.client.inspect(name).await?.pop().context("the lock is free")?;
        assert_eq!((seen.holders.len(), seen.waiters.len()), (1, 0), "{seen:?}");
        let holder = &seen.holders[0];
        assert!(holder.client.starts_with("web"), "{seen:?}");
        assert!(holder.client.ends_with("/kept"), "{seen:?}");
        let left = holder.left.context("the hold has no lease")?;
        assert!((12 * HOUR..36 * HOUR).contains(&left), "{seen:?}");
        Ok(seen)
    }

    fn assert_is_larger(&self, name: &str, token: i64) {
        let stored = self.written.tokens[name] + self.counter_shift;
        assert!(
            token > stored,
            "the token of {name} fell from {stored} to {token}"
        );
    }

    async fn acquire_with_larger_token(&self, name: &str) -> Result<i64> {
        let guard = with_timeout(name, self.client.lock(name).lock()).await?;
        let token = guard.token();
        self.assert_is_larger(name, token);
        guard.unlock().await?;
        Ok(token)
    }

    async fn values_keep_their_tokens(&self, new_token: i64) -> Result<()> {
        let token = self.written.tokens["stock"];
        let mut values = vec![("stock", VALUE), ("{a} 100%7B/é", VALUE), ("empty", "")];
        if !self.is_on(&["postgres"]) {
            values.push(("nul", "a\0b"));
        }
        for (name, text) in values {
            let value = self.client.fenced(name);
            assert_eq!(value.peek().await?.as_deref(), Some(text), "{name}");
            assert_eq!(value.set(token - 1, "stale").await, Err(LockError::Lost));
            for (token, text) in [(token, "same holder"), (new_token, "next holder")] {
                value.set(token, text).await?;
                assert_eq!(value.peek().await?.as_deref(), Some(text), "{name}");
            }
            assert_eq!(value.set(token, "stale").await, Err(LockError::Lost));
        }
        Ok(())
    }

    async fn deleted_value_keeps_its_token(&self, new_token: i64) -> Result<()> {
        let value = self.client.fenced("deleted");
        assert_eq!(value.peek().await?, None);
        let stale = value.set(self.written.tokens["stock"] - 1, "stale").await;
        assert_eq!(stale, Err(LockError::Lost));
        value.set(new_token, "back").await?;
        assert_eq!(value.peek().await?.as_deref(), Some("back"));
        Ok(())
    }

    async fn kept_hold_excludes(&self) -> Result<()> {
        assert!(self.client.lock("kept").try_lock().await?.is_none());
        let seen = self.inspect_kept("kept").await?;
        assert_eq!(seen.holders[0].label.as_deref(), self.label());
        self.client.force_release(&seen).await?;
        self.acquire_with_larger_token("kept").await.map(drop)
    }

    async fn kept_read_admits_only_readers(&self) -> Result<()> {
        let lock = self.client.rw_lock("catalog");
        let seen = self.inspect_kept("catalog").await?;
        assert!(seen.holders[0].is_read);
        assert!(lock.write().try_lock().await?.is_none());
        lock.read().try_lock().await?.context("a second reader")?.unlock().await?;
        self.client.force_release(&seen).await?;
        let guard = with_timeout("the writer", lock.write().lock()).await?;
        self.assert_is_larger("catalog", guard.token());
        Ok(guard.unlock().await?)
    }

    async fn kept_permits_count(&self) -> Result<()> {
        let seats = self.client.semaphore("seats", 3);
        let seen = self.inspect_kept("seats").await?;
        assert_eq!((seen.holders[0].permits, seen.permits), (2, 3));
        assert!(seats.clone().weight(2).try_lock().await?.is_none());
        Ok(seats.try_lock().await?.context("the third permit")?.unlock().await?)
    }

    /// The holder has crashed, with a lease of 24 hours.
    async fn owner_reenters(&self) -> Result<()> {
        let lock = self.client.lock("owned");
        let seen = self.client.inspect("owned").await?.pop().context("the lock is free")?;
        assert_eq!(seen.holders[0].owner, Some(self.owner()));
        assert!(Owner::new().scope(lock.try_lock()).await?.is_none());
        let guard = self.owner().scope(lock.try_lock()).await?.context("no re-entry")?;
        Ok(guard.unlock().await?)
    }

    async fn size_applies(&self) -> Result<()> {
        let pool = self.client.semaphore("pool", 2);
        assert_eq!(pool.size().await?, 3);
        let mut guards = Vec::new();
        for _ in 0..3 {
            guards.push(pool.try_lock().await?.context("a permit")?);
        }
        assert!(pool.try_lock().await?.is_none());
        Ok(())
    }

    async fn pause_lasts_until_a_resize(&self) -> Result<()> {
        let pool = self.client.semaphore("paused", 2);
        assert_eq!(pool.size().await?, 0);
        assert!(self.client.inspect("paused").await?[0].is_paused);
        assert!(pool.try_lock().await?.is_none());
        pool.resize(2).await?;
        Ok(pool.try_lock().await?.context("a permit")?.unlock().await?)
    }

    async fn detached_hold_resumes(&self) -> Result<()> {
        assert!(self.client.lock("export").try_lock().await?.is_none());
        let handle = self.written.handle.as_deref().context("no handle")?;
        let handle = serde_json::from_str(handle)?;
        let guard = self.client.resume(&handle).await?;
        assert_eq!(guard.token(), self.written.tokens["export"]);
        let seen = self.client.inspect("export").await?.pop().context("the lock is free")?;
        assert_eq!(seen.holders[0].label.as_deref(), self.label());
        assert_eq!(
            self.client.resume(&handle).await.err(),
            Some(LockError::Lost)
        );
        guard.unlock().await?;
        self.acquire_with_larger_token("export").await.map(drop)
    }

    async fn runs(&self, job: &str, slot: Duration) -> Result<bool> {
        let run = self.client.lock(job).call_once(UNIX_EPOCH + slot, async |_| anyhow::Ok(()));
        Ok(run.await?.is_some())
    }

    async fn completed_slot_is_skipped(&self) -> Result<()> {
        let next = SLOT + Duration::from_millis(1);
        assert!(!self.runs("report", SLOT).await?);
        assert!(self.runs("report", next).await?);
        assert!(!self.runs("report", next).await?);
        Ok(())
    }

    async fn reset_jobs_run_again(&self) -> Result<()> {
        for job in ["reset", "retired"] {
            assert!(self.runs(job, SLOT).await?, "{job}");
            assert!(!self.runs(job, SLOT).await?, "{job}");
        }
        Ok(())
    }

    /// Format 3 holds these digits as Unix seconds, which are in the year 8387.
    #[cfg(feature = "cli")]
    async fn command_continues_a_compact_date(&self) -> Result<()> {
        for (slot, output) in [
            ("202503010300", ""),
            ("202503010400", "ran\n"),
            ("202503010400", ""),
        ] {
            let run = ["run", "hourly", "--slot", slot, "--", "echo", "ran"];
            assert_eq!(self.command(&run).await?, output, "{slot}");
        }
        let listing = self.command(&["slots"]).await?;
        assert!(listing.contains("2025-03-01T04:00:00Z"), "{listing}");
        assert!(
            !listing.contains("retired"),
            "a deleted record is listed: {listing}"
        );
        Ok(())
    }

    #[cfg(feature = "cli")]
    async fn command(&self, arguments: &[&str]) -> Result<String> {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_lockwright"));
        command.env("LOCKWRIGHT_URL", self.url).args(arguments).kill_on_drop(true);
        let output = with_timeout("the command", command.output()).await?;
        assert!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The runner starts after the time, so only the record tells it that the run is due.
    async fn begun_run_is_retried(&self) -> Result<()> {
        let time = UNIX_EPOCH + Duration::from_millis(self.written.begun_ms.context("no time")?);
        let calendar = move |after: SystemTime| (time > after).then_some(time);
        let (start, mut started) = mpsc::unbounded_channel();
        let runner = self.client.lock("backup").spawn_at(calendar, move |held, time| {
            std::future::ready(start.send((time, held.token())))
        })?;
        let (retried, token) = with_timeout("the retry", started.recv()).await.context("no run")?;
        assert_eq!(retried, time);
        self.assert_is_larger("backup", token);
        with_timeout("the runner to stop", runner.stop()).await;
        Ok(())
    }
}
