//! The failures of the page's table, with the writes on Redis and PostgreSQL.

use std::sync::Arc;

use support::database::{Servers, until};
use support::failover::{Failover, Route};
use support::failures::{Failure, Network, run_each};
use support::service::Service;
use support::time::{with_timeout, with_timeout_after};
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio::time::error::Elapsed;
use tokio_postgres::error::SqlState;

use super::*;
use crate::parcel::{LONG_LEASE, Parcel, SHORT_LEASE, Shipping, assert_interrupted};

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn parcel_is_shipped_after_every_failure() {
    check_every_failure(Form::Plain);
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn job_ships_its_parcel_after_every_failure() {
    check_every_failure(Form::Job);
}

fn check_every_failure(form: Form) {
    let postgres = Arc::new(Service::postgres());
    run_each(&Failure::ALL, async |failure| {
        let host_dies = matches!(failure, Failure::HostIsKilled | Failure::HostGoesSilent);
        let lease = if host_dies { SHORT_LEASE } else { LONG_LEASE };
        let mut case = Case::start(&postgres, form, lease).await?;
        match failure {
            Failure::WorkFails => {
                let error = case.work_ends_with(failure).await??.unwrap_err();
                assert_eq!(error.to_string(), "the work has failed");
            }
            Failure::WorkPanics => {
                assert!(case.work_ends_with(failure).await?.unwrap_err().is_panic());
            }
            Failure::WorkHangs | Failure::WorkOutlastsLimit => {
                assert!(case.work_ends_with(failure).await??.unwrap_err().is::<Elapsed>());
            }
            Failure::CallerHangsUp => case.caller_hangs_up().await?,
            Failure::HostIsKilled => {
                case.parcel.lift_idle_timeout().await?;
                case.host_dies(Network::kill).await?;
            }
            Failure::HostGoesSilent => case.host_dies(Network::go_silent).await?,
            Failure::RedisRestarts => case.redis_restarts().await?,
            Failure::DatabaseRefuses => case.database_refuses().await?,
        }
        assert!(case.parcel.is_shipped().await?);

        // The first host works again with the same pool, and a repeated write is harmless.
        let calls = case.parcel.step_runs();
        case.servers.network.heal();
        until("the first host to write", async || {
            Ok(case.ship().await.is_ok())
        })
        .await?;
        assert_eq!(case.parcel.step_runs(), calls);
        Ok(())
    });
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn outage_fails_a_new_write_and_delays_the_result_of_a_running_one() -> Result<()> {
    let postgres = Arc::new(Service::postgres());
    let mut case = Case::start(&postgres, Form::Plain, LONG_LEASE).await?;
    let next = Parcel::create(&postgres).await?;
    let Shipping { caller, reply } = case.start_shipping().await;
    case.servers.redis.kill();
    drop(reply);
    until("the commit", async || case.parcel.is_shipped().await).await?;

    let host = Host::new(case.other.client.clone(), &next.url)?;
    let (write, unavailable_after) = (host.ship(Form::Plain, next.id), Duration::from_secs(10));
    let error = with_timeout_after("the new write", unavailable_after, write).await.unwrap_err();
    assert!(matches!(error.downcast()?, LockError::Unavailable(_)));
    assert_eq!(next.step_runs(), 0);
    assert!(!caller.is_finished());
    case.servers.redis.restart();
    assert_interrupted(with_timeout("the running write", caller).await?)
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn holder_on_the_new_primary_waits_at_the_fence() -> Result<()> {
    let postgres = Service::postgres();
    let parcel = Parcel::create(&postgres).await?;
    let mut redis = Failover::start(Route::Sentinel).await;
    let first = Host::new(
        Client::connect(redis.url()).lease(LONG_LEASE).await?,
        &parcel.url,
    )?;
    let second = Host::connect(&redis.promote().await, &parcel.url).await?;
    let Shipping { caller, reply } =
        parcel.start_shipping(first.ship(Form::Plain, parcel.id)).await;
    redis.finish();
    parcel.overlap_at_the_fence(second.ship(Form::Plain, parcel.id), reply).await?;
    assert_interrupted(with_timeout("the first write", caller).await?)
}

struct Case {
    form: Form,
    parcel: Parcel,
    /// Reaches both servers through the network that can fail.
    host: Host,
    other: Host,
    servers: Servers,
}

impl Case {
    async fn start(postgres: &Arc<Service>, form: Form, lease: Duration) -> Result<Self> {
        let mut servers = Servers::start_on(postgres).await?;
        let client = Client::connect(servers.routed_redis_url()).lease(lease).await?;
        Ok(Self {
            form,
            parcel: Parcel::create_in(servers.database_url.clone()).await?,
            host: Host::new(client, &servers.routed_database_url())?,
            other: Host::connect(&servers.redis.url(), &servers.database_url).await?,
            servers,
        })
    }

    fn ship(&self) -> BoxFuture<'static, Result<()>> {
        self.host.ship(self.form, self.parcel.id)
    }

    async fn start_shipping(&self) -> Shipping {
        self.parcel.start_shipping(self.ship()).await
    }

    async fn retry_elsewhere(&self) -> Result<()> {
        assert!(!self.parcel.is_shipped().await?);
        with_timeout("the retry", self.other.ship(self.form, self.parcel.id)).await
    }

    /// Returns how the caller's task has ended.
    async fn work_ends_with(&self, failure: Failure) -> Result<Result<Result<()>, JoinError>> {
        let Shipping { caller, reply } = self.start_shipping().await;
        reply.send(failure).expect("the write is waiting");
        let result = with_timeout_after("the write", WRITE_LIMIT, caller).await;
        self.retry_elsewhere().await?;
        assert_eq!(self.parcel.step_runs(), 2);
        Ok(result)
    }

    async fn caller_hangs_up(&self) -> Result<()> {
        let name = self.parcel.lock_name();
        let holder = self.other.client.lock(&name).await?;
        let is_queued = async || Ok(!self.other.client.inspect(&name).await?[0].waiters.is_empty());
        tokio::select! {
            result = self.ship() => panic!("{result:?}"),
            queued = until("the write to queue", is_queued) => queued?,
        }
        until("the waiter to leave", async || Ok(!is_queued().await?)).await?;
        holder.unlock().await?;
        assert_eq!(self.parcel.step_runs(), 0);

        let Shipping { caller, reply } = self.start_shipping().await;
        caller.abort();
        assert!(caller.await.unwrap_err().is_cancelled());
        assert!(self.other.client.lock(&name).try_lock().await?.is_none());
        drop(reply);
        with_timeout("the release", self.other.client.lock(&name).lock())
            .await?
            .unlock()
            .await?;
        Ok(())
    }

    async fn host_dies(&self, cut_off: fn(&Network)) -> Result<()> {
        let before_grant = Instant::now();
        let Shipping { caller, reply } = self.start_shipping().await;
        cut_off(&self.servers.network);
        drop(reply);
        let lock = self.other.client.lock(self.parcel.lock_name());
        let guard = with_timeout_after("the expiry", SHORT_LEASE, lock.lock()).await?;
        assert!(before_grant.elapsed() >= SHORT_LEASE.mul_f64(0.99)); // allows for drift
        guard.unlock().await?;

        // Unlike the default lease, this one ends before the idle timeout.
        assert!(with_timeout_after("the write", WRITE_LIMIT, caller).await?.is_err());
        self.parcel.until_no_transaction_is_open().await?;
        self.retry_elsewhere().await?;
        assert_eq!(self.parcel.step_runs(), 2);
        Ok(())
    }

    async fn redis_restarts(&mut self) -> Result<()> {
        let Shipping { caller, reply } = self.start_shipping().await;
        self.servers.redis.restart();
        // A new client has no backoff to wait for.
        let second = Host::connect(&self.servers.redis.url(), &self.servers.database_url).await?;
        self.parcel
            .overlap_at_the_fence(second.ship(self.form, self.parcel.id), reply)
            .await?;
        assert_interrupted(with_timeout("the first write", caller).await?)
    }

    async fn database_refuses(&self) -> Result<()> {
        let database = &self.parcel.database;
        database
            .batch_execute("ALTER TABLE parcel ADD CONSTRAINT stay CHECK (NOT shipped)")
            .await?;
        let error: tokio_postgres::Error = self.ship().await.unwrap_err().downcast()?;
        assert_eq!(error.code(), Some(&SqlState::CHECK_VIOLATION));
        assert!(database.query("SELECT FROM fence", &[]).await?.is_empty());
        database.batch_execute("ALTER TABLE parcel DROP CONSTRAINT stay").await?;
        self.retry_elsewhere().await
    }
}
