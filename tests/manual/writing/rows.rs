//! The guide's table of failures, with each of its writes on Redis and PostgreSQL.

use std::sync::Arc;

use lockwright::LockError;
use support::database::{Servers, until};
use support::failover::{Failover, Route};
use support::failures::{Failure, Network, REFUSED_STATEMENT, run_each};
use support::service::Service;
use support::time::{with_timeout, with_timeout_after};
use tokio::task::JoinError;
use tokio::time::Instant;

use super::*;
use crate::parcel::{LONG_LEASE, Parcel, SHORT_LEASE, Shipping, WORK_LIMIT};

/// Row of writing.md: Redis loses the lock in a restart or failover
/// Row of writing.md: The holder's host loses its power or network
/// Row of writing.md: The process is killed
/// Row of writing.md: The work hangs or outlasts its limit
/// Row of writing.md: The work fails, panics or ignores a failed statement
/// Row of writing.md: The caller hangs up
#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn plain_write_ships_once_after_every_failure() {
    check_every_failure(Form::Plain);
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn cached_write_ships_once_after_every_failure() {
    check_every_failure(Form::Cached);
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn write_of_a_discovered_parcel_ships_once_after_every_failure() {
    check_every_failure(Form::Discovered);
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn write_in_a_task_ships_once_after_every_failure() {
    check_every_failure(Form::InTask);
}

fn check_every_failure(form: Form) {
    let postgres = Arc::new(Service::postgres());
    run_each(&Failure::ALL, async |failure| {
        let host_dies = matches!(failure, Failure::HostIsKilled | Failure::HostGoesSilent);
        let lease = if host_dies { SHORT_LEASE } else { LONG_LEASE };
        let mut case = Case::start(&postgres, form, lease).await?;
        let (reader, id) = (case.other.parcels.clone(), case.parcel.id);
        let is_cached = form != Form::Plain;
        if is_cached {
            assert_eq!(reader.is_shipped(id).await?, Some(false));
        }
        match failure {
            Failure::WorkFails => {
                let error = case.work_ends_with(failure).await??.unwrap_err();
                assert_eq!(error.to_string(), "the work has failed");
            }
            Failure::WorkPanics => match case.work_ends_with(failure).await? {
                // The task's `JoinError`.
                Ok(result) if form == Form::InTask => {
                    assert!(result.unwrap_err().downcast::<JoinError>()?.is_panic());
                }
                ended => assert!(ended.unwrap_err().is_panic()),
            },
            Failure::WorkHangs | Failure::WorkOutlastsLimit => {
                assert_rolled_back(case.work_ends_with(failure).await??)?;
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
        if is_cached {
            assert_eq!(reader.is_shipped(id).await?, Some(true));
        }

        // The first host works again with the same pool, and a repeated write is harmless.
        let runs = case.parcel.step_runs();
        case.servers.network.heal();
        let writes = async || Ok(case.ship().await.is_ok());
        until("the first host to write", writes).await?;
        assert_eq!(case.parcel.step_runs(), runs);
        Ok(())
    });
}

/// Row of writing.md: Redis is unreachable
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn outage_fails_a_new_write_and_delays_only_the_result_of_a_cached_one() -> Result<()> {
    let postgres = Arc::new(Service::postgres());
    let mut case = Case::start(&postgres, Form::Cached, LONG_LEASE).await?;
    let (second, third) = (
        Parcel::create(&postgres).await?,
        Parcel::create(&postgres).await?,
    );
    let host_of = |parcel: &Parcel| Host::new(case.other.client.clone(), &parcel.url);
    let (second_host, third_host) = (host_of(&second)?, host_of(&third)?);
    let cached = case.start_shipping().await;
    let plain = second.start_shipping(second_host.ship(Form::Plain, second.id)).await;
    case.servers.redis.kill();
    drop((cached.reply, plain.reply));
    with_timeout("the plain write", plain.caller).await??;
    assert!(second.is_shipped().await?);
    until("the commit", async || case.parcel.is_shipped().await).await?;

    let (write, unavailable_after) = (
        third_host.ship(Form::Plain, third.id),
        Duration::from_secs(10),
    );
    let error = with_timeout_after("the new write", unavailable_after, write).await.unwrap_err();
    assert!(matches!(error.downcast()?, LockError::Unavailable(_)));
    assert_eq!(third.step_runs(), 0);
    assert!(!cached.caller.is_finished());
    case.servers.redis.restart();
    with_timeout("the cached write", cached.caller).await?
}

/// Row of writing.md: Redis loses the lock in a restart or failover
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
    parcel.overlap_at_the_fence(second.ship(Form::Plain, parcel.id), reply).await?;
    redis.finish();
    with_timeout("the first write", caller).await?
}

/// Row of writing.md: A commit is slow, or its connection breaks
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn broken_commit_keeps_the_lock_and_returns_its_outcome() -> Result<()> {
    let case = Case::start(&Arc::new(Service::postgres()), Form::Plain, LONG_LEASE).await?;
    let caller = case.parcel.start_committing(case.ship()).await?;
    case.servers.network.kill();
    case.servers.network.heal();
    assert!(case.other.client.lock(case.lock_name()).try_lock().await?.is_none());
    case.parcel.resume_commit().await?;
    with_timeout("the write", caller).await??;
    assert!(case.parcel.is_shipped().await?);
    Ok(())
}

/// Row of writing.md: A commit is slow, or its connection breaks
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn commit_that_outlasts_its_limit_is_unknown_and_is_invalidated_later() -> Result<()> {
    let case = Case::start(&Arc::new(Service::postgres()), Form::Cached, LONG_LEASE).await?;
    let (started, limit) = (Instant::now(), Duration::from_secs(16));
    let caller = case.parcel.start_committing(case.ship()).await?;
    let error = with_timeout_after("the write", limit, caller).await?.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::CommitUnknown { .. }), "{error}");
    assert!(started.elapsed() >= limit);

    let look_up = || case.other.parcels.is_shipped(case.parcel.id);
    assert_eq!(look_up().await?, Some(false));
    case.parcel.resume_commit().await?;
    until("the new value", async || Ok(look_up().await? == Some(true))).await
}

/// Row of writing.md: The caller hangs up
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn commit_that_has_started_finishes_under_the_lock() -> Result<()> {
    let case = Case::start(&Arc::new(Service::postgres()), Form::Plain, LONG_LEASE).await?;
    let caller = case.parcel.start_committing(case.ship()).await?;
    caller.abort();
    assert!(caller.await.unwrap_err().is_cancelled());
    assert!(case.other.client.lock(case.lock_name()).try_lock().await?.is_none());
    case.parcel.resume_commit().await?;
    with_timeout("the client to close", case.host.client.close()).await;
    assert!(case.parcel.is_shipped().await?);
    Ok(())
}

/// Row of writing.md: The work fails, panics or ignores a failed statement
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn work_that_ignores_a_failed_statement_gets_an_error() -> Result<()> {
    let case = Case::start(&Arc::new(Service::postgres()), Form::Plain, LONG_LEASE).await?;
    let lock = case.host.client.lock(case.lock_name());
    let write = lock.transaction(&case.host.parcels.pool, async |tx| {
        mark_shipped(tx, case.parcel.id).await?;
        assert!(query(REFUSED_STATEMENT).execute(&mut **tx).await.is_err());
        Ok(())
    });
    assert_rolled_back(write.await)?;
    case.retry_elsewhere().await
}

fn assert_rolled_back(result: Result<()>) -> Result<()> {
    let error = result.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::RolledBack { .. }), "{error}");
    Ok(())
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

    fn lock_name(&self) -> String {
        match self.form {
            Form::Discovered => "truck".to_owned(),
            Form::Plain | Form::Cached | Form::InTask => self.parcel.lock_name(),
        }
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
        let result = with_timeout_after("the write", WORK_LIMIT, caller).await;
        self.retry_elsewhere().await?;
        assert_eq!(self.parcel.step_runs(), 2);
        Ok(result)
    }

    async fn caller_hangs_up(&self) -> Result<()> {
        let Shipping { caller, reply } = self.start_shipping().await;
        caller.abort();
        assert!(caller.await.unwrap_err().is_cancelled());
        let is_cancelled = reply.is_closed();
        assert_eq!(is_cancelled, self.form != Form::InTask);
        drop(reply);
        match is_cancelled {
            true => self.retry_elsewhere().await,
            false => until("the commit", async || self.parcel.is_shipped().await).await,
        }
    }

    async fn host_dies(&self, cut_off: fn(&Network)) -> Result<()> {
        let before_grant = Instant::now();
        let Shipping { caller, reply } = self.start_shipping().await;
        cut_off(&self.servers.network);
        drop(reply);
        let lock = self.other.client.lock(self.lock_name());
        let guard = with_timeout_after("the expiry", SHORT_LEASE, lock.lock()).await?;
        // A cache's writer may have had only the short lease of a handoff.
        assert!(
            before_grant.elapsed().as_secs() >= 2,
            "the lock was released"
        );
        guard.unlock().await?;

        assert!(with_timeout_after("the write", WORK_LIMIT, caller).await?.is_err());
        // Unlike the default lease, this one ends before the idle timeout.
        self.parcel.until_no_transaction_is_open().await?;
        self.retry_elsewhere().await?;
        assert_eq!(self.parcel.step_runs(), 2);
        Ok(())
    }

    async fn redis_restarts(&mut self) -> Result<()> {
        let Shipping { caller, reply } = self.start_shipping().await;
        self.servers.redis.lose_locks();
        // A new client has no backoff to wait for.
        let second = Host::connect(&self.servers.redis.url(), &self.servers.database_url).await?;
        self.parcel
            .overlap_at_the_fence(second.ship(self.form, self.parcel.id), reply)
            .await?;
        with_timeout("the first write", caller).await?
    }

    async fn database_refuses(&self) -> Result<()> {
        self.parcel
            .execute("ALTER TABLE parcel ADD CONSTRAINT stay CHECK (NOT shipped)")
            .await?;
        let error: sqlx::Error = self.ship().await.unwrap_err().downcast()?;
        assert!(
            error.as_database_error().is_some_and(|it| it.is_check_violation()),
            "{error}"
        );
        self.parcel.execute("ALTER TABLE parcel DROP CONSTRAINT stay").await?;
        self.retry_elsewhere().await
    }
}
