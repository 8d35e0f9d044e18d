//! One parcel in a database of its own, for both pages on writing. A test can pause its write in
//! the step that each page leaves to its reader, or in the `COMMIT`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use lockwright::LockError;
use support::database::{connect, create_database, create_tables, until, until_blocked};
use support::failures::Failure;
use support::service::Service;
use support::time::{eventually, with_timeout};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// How long the work may take, on both pages.
pub const WORK_LIMIT: Duration = Duration::from_secs(8);
/// Outlasts every wait of a test, so that an expiry cannot pass for a release.
pub const LONG_LEASE: Duration = Duration::from_secs(300);
pub const SHORT_LEASE: Duration = Duration::from_secs(6);

/// By the parcel's ID, because the tests share a process.
static STEPS: Mutex<BTreeMap<i64, Step>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Step {
    runs: usize,
    next_reply: Option<oneshot::Receiver<Failure>>,
}

fn with_step<T>(id: i64, action: impl FnOnce(&mut Step) -> T) -> T {
    action(STEPS.lock().unwrap().entry(id).or_default())
}

/// The reader's own step, which follows the update of the parcel.
pub async fn run_step(id: i64) -> Result<()> {
    with_step(id, |step| step.runs += 1);
    if let Some(reply) = with_step(id, |step| step.next_reply.take())
        && let Ok(failure) = reply.await
    {
        failure.strike_work(WORK_LIMIT).await?;
    }
    Ok(())
}

pub fn step_runs(id: i64) -> usize {
    with_step(id, |step| step.runs)
}

pub fn assert_interrupted(result: Result<()>) -> Result<()> {
    let error = result.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Interrupted { .. }), "{error}");
    Ok(())
}

/// A write that has updated the parcel, and waits in [`run_step`].
pub struct Shipping {
    pub caller: JoinHandle<Result<()>>,
    /// Drop this to let the step succeed.
    pub reply: oneshot::Sender<Failure>,
}

impl Shipping {
    pub async fn start(id: i64, write: impl Future<Output = Result<()>> + Send + 'static) -> Self {
        let (reply, next_reply) = oneshot::channel();
        with_step(id, |step| step.next_reply = Some(next_reply));
        let caller = tokio::spawn(write);
        eventually("the write's step", || step_runs(id) == 1).await;
        Self { caller, reply }
    }
}

pub struct Parcel {
    pub id: i64,
    pub url: String,
    pub database: tokio_postgres::Client,
}

impl Parcel {
    pub async fn create(postgres: &Service) -> Result<Self> {
        Self::create_in(create_database(postgres).await?).await
    }

    pub async fn create_in(url: String) -> Result<Self> {
        let (id, database) = (fastrand::i64(0..i64::MAX), connect(&url).await?);
        create_tables(&database, &["writing.md"]).await?;
        let tables = format!(
            "CREATE TABLE parcel AS SELECT {id}::bigint AS id, false AS shipped;
            CREATE TABLE shipment AS SELECT 1::bigint AS id, {id}::bigint AS parcel"
        );
        database.batch_execute(&tables).await?;
        Ok(Self { id, url, database })
    }

    pub fn lock_name(&self) -> String {
        format!("parcel:{}", self.id)
    }

    pub async fn execute(&self, sql: &str) -> Result<()> {
        Ok(self.database.batch_execute(sql).await?)
    }

    pub async fn start_shipping(
        &self,
        write: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Shipping {
        Shipping::start(self.id, write).await
    }

    /// Returns once `write` waits in its `COMMIT` for [`Self::resume_commit`].
    pub async fn start_committing(
        &self,
        write: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<JoinHandle<Result<()>>> {
        let pause = "
            CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
                AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER pause AFTER UPDATE ON parcel INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION pause();
            SELECT pg_advisory_lock(1)";
        self.execute(pause).await?;
        let caller = tokio::spawn(write);
        until_blocked(&self.database, 1).await?;
        Ok(caller)
    }

    pub async fn resume_commit(&self) -> Result<()> {
        self.execute("SELECT pg_advisory_unlock(1)").await
    }

    /// Only the end of its connection can then roll back a write that has updated the parcel.
    pub async fn lift_idle_timeout(&self) -> Result<()> {
        let lift = "set_config('idle_in_transaction_session_timeout', '0', true)";
        self.execute(&format!("ALTER TABLE parcel ADD CHECK ({lift} = '0')")).await
    }

    pub async fn until_no_transaction_is_open(&self) -> Result<()> {
        let open = "SELECT FROM pg_stat_activity
            WHERE datname = current_database() AND state = 'idle in transaction'";
        let has_ended = async || Ok(self.database.query(open, &[]).await?.is_empty());
        until("the rollback", has_ended).await
    }

    /// Lets the first write, which awaits `reply`, commit once `second` waits at the fence.
    pub async fn overlap_at_the_fence(
        &self,
        second: impl Future<Output = Result<()>>,
        reply: oneshot::Sender<Failure>,
    ) -> Result<()> {
        assert!(!self.is_shipped().await?);
        let overlap = async {
            until_blocked(&self.database, 1).await?;
            let at_fence = "SELECT FROM pg_stat_activity WHERE datname = current_database()
                AND wait_event_type = 'Lock' AND query LIKE 'INSERT INTO %fence%'";
            self.database.query_one(at_fence, &[]).await?;
            drop(reply);
            Ok(())
        };
        tokio::try_join!(with_timeout("the retry", second), overlap)?;
        assert!(self.is_shipped().await?);
        assert_eq!(self.step_runs(), 1);
        Ok(())
    }

    pub fn step_runs(&self) -> usize {
        step_runs(self.id)
    }

    pub async fn is_shipped(&self) -> Result<bool> {
        let select = "SELECT shipped FROM parcel WHERE id = $1";
        Ok(self.database.query_one(select, &[&self.id]).await?.get(0))
    }
}
