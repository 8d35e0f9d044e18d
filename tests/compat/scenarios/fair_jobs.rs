// What job runners rely on: fair order, labels, slots and pauses. Included by `rolling_upgrade.rs`,
// which defines `first_build` and `second_build`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use support::time::with_timeout;
use tokio::sync::oneshot;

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

    clients.labelled_fair_waiters_keep_their_turn().await?;
    if !is_redisson {
        clients.fair_pool_keeps_its_order().await?;
        clients.fair_reader_stays_behind_a_writer().await?;
        clients.each_slot_runs_once().await?;
    }
    if !is_ephemeral && !is_redisson {
        clients.pause_holds_back_waiters().await?;
        clients.label_survives_a_detach().await?;
    }
    Ok(())
}

fn day(number: u32) -> SystemTime {
    UNIX_EPOCH + number * Duration::from_secs(86_400) + Duration::from_millis(1)
}

/// Returns whether a ticket has the leading zero that makes the Redis script wait for its client.
fn is_marked_fair(ticket: &str) -> bool {
    let number = ticket.rsplit(':').next();
    number.is_some_and(|number| number.starts_with('0'))
}

impl Clients {
    async fn labelled_fair_waiters_keep_their_turn(&self) -> Result<()> {
        let Self { first, second } = self;
        let labels = ["invoice: ü 42", "a b:1/kept:2..", &"ü".repeat(20)];
        let holder = first.lock("jobs").fair().label(labels[0]).await?;
        let head = tokio::spawn(second.lock("jobs").fair().label(labels[1]).lock());
        // In Redisson's format, a build can list a waiter just before it has its place.
        wait_for_waiters!(first, "jobs", 1).await;
        wait_for_waiters!(second, "jobs", 1).await;
        let tail = tokio::spawn(first.lock("jobs").fair().label(labels[2]).lock());
        wait_for_waiters!(first, "jobs", 2).await;
        wait_for_waiters!(second, "jobs", 2).await;

        let seen = second.inspect("jobs").await?.pop().context("the lock")?;
        let tickets = seen.holders.iter().chain(&seen.waiters);
        let seen: Vec<_> = tickets.map(|it| it.label.as_deref()).collect();
        assert_eq!(seen, labels.map(Some));

        let token = holder.token();
        holder.unlock().await?;
        let head = with_timeout("the first waiter", head).await??;
        assert!(head.token() > token && !tail.is_finished());
        let token = head.token();
        head.unlock().await?;
        let tail = with_timeout("the second waiter", tail).await??;
        assert!(tail.token() > token);
        Ok(tail.unlock().await?)
    }

    /// The light waiter would fit, but must not overtake the heavy one of the other build.
    async fn fair_pool_keeps_its_order(&self) -> Result<()> {
        let Self { first, second } = self;
        let pool = first.semaphore("fair pool", 3).fair();
        let holder = pool.clone().weight(2).await?;
        let heavy = tokio::spawn(second.semaphore("fair pool", 3).fair().weight(3).lock());
        wait_for_waiters!(first, "fair pool", 1).await;
        let light = tokio::spawn(pool.lock());
        wait_for_waiters!(second, "fair pool", 2).await;
        let seen = first.inspect("fair pool").await?.remove(0);
        for waiter in &seen.waiters {
            assert!(is_marked_fair(&waiter.ticket), "{}", waiter.ticket);
        }

        let token = holder.token();
        holder.unlock().await?;
        let heavy = with_timeout("the heavy waiter", heavy).await??;
        assert!(heavy.token() > token && !light.is_finished());
        let token = heavy.token();
        heavy.unlock().await?;
        let light = with_timeout("the light waiter", light).await??;
        assert!(light.token() > token);
        Ok(light.unlock().await?)
    }

    async fn fair_reader_stays_behind_a_writer(&self) -> Result<()> {
        let Self { first, second } = self;
        let read = first.rw_lock("fair rw").read().fair();
        let holder = read.lock().await?;
        let writer = tokio::spawn(second.rw_lock("fair rw").write().fair().lock());
        wait_for_waiters!(first, "fair rw", 1).await;
        let reader = tokio::spawn(read.lock());
        wait_for_waiters!(second, "fair rw", 2).await;

        let token = holder.token();
        holder.unlock().await?;
        let writer = with_timeout("the writer", writer).await??;
        assert!(writer.token() > token && !reader.is_finished());
        let token = writer.token();
        writer.unlock().await?;
        let reader = with_timeout("the reader", reader).await??;
        assert!(reader.token() > token);
        Ok(reader.unlock().await?)
    }

    async fn each_slot_runs_once(&self) -> Result<()> {
        let (first, second) = (self.first.lock("report"), self.second.lock("report"));
        let first_run = |slot| first.call_once(slot, async |held| anyhow::Ok(held.token()));
        let second_run = |slot| second.call_once(slot, async |held| anyhow::Ok(held.token()));

        // The second build queues while the first one runs the slot, and then finds it completed.
        let (start, started) = oneshot::channel();
        let running = first.call_once(day(2), async |held| {
            start.send(()).expect("the other host is waiting");
            wait_for_waiters!(self.first, "report", 1).await;
            anyhow::Ok(held.token())
        });
        let standby = async {
            started.await?;
            second_run(day(2)).await
        };
        let both = async { tokio::try_join!(running, standby) };
        let (token, repeated) = with_timeout("both hosts", both).await?;
        assert!(token.is_some() && repeated.is_none());
        assert_eq!(second_run(day(1)).await?, None);
        let record = self.second.fenced("report:slot").peek().await?;
        assert_eq!(record.as_deref(), Some("completed 172800001"));

        // A failed run leaves its slot to the other build.
        let failure = async |_| Err::<(), _>(anyhow!("out of paper"));
        let failed = first.call_once(day(3), failure).await;
        assert_eq!(failed.unwrap_err().to_string(), "out of paper");
        let retried = second_run(day(3)).await?;
        assert!(retried > token);
        assert_eq!(first_run(day(3)).await?, None);
        assert!(first_run(day(4)).await? > retried);
        Ok(())
    }

    async fn pause_holds_back_waiters(&self) -> Result<()> {
        let admin = self.first.semaphore("paused", 2);
        let pool = self.second.semaphore("paused", 2).fair();
        let running = pool.lock().await?;
        let token = running.token();
        admin.resize(0).await?;
        running.unlock().await?;
        assert_eq!(pool.size().await?, 0);
        assert!(pool.try_lock().await?.is_none());
        let waiter = tokio::spawn(pool.lock());
        wait_for_waiters!(self.first, "paused", 1).await;
        let seen = self.second.inspect("paused").await?.remove(0);
        assert!(seen.is_paused && seen.holders.is_empty(), "{seen:?}");
        assert!(!waiter.is_finished());

        // One build ends the pause that the other began.
        pool.resize(1).await?;
        let only = with_timeout("the end of the pause", waiter).await??;
        assert!(only.token() > token);
        assert_eq!(admin.size().await?, 1);
        assert!(!self.first.inspect("paused").await?[0].is_paused);
        assert!(admin.try_lock().await?.is_none());
        Ok(only.unlock().await?)
    }

    async fn label_survives_a_detach(&self) -> Result<()> {
        let Self { first, second } = self;
        let guard = first.lock("export").fair().label("job 7").await?;
        let token = guard.token();
        let handle = serde_json::to_string(&guard.detach(Duration::from_secs(3600)).await?)?;
        let guard = second.resume(&serde_json::from_str(&handle)?).await?;
        assert_eq!(guard.token(), token);
        let seen = first.inspect("export").await?.remove(0);
        assert_eq!(seen.holders[0].label.as_deref(), Some("job 7"));
        Ok(guard.unlock().await?)
    }
}
