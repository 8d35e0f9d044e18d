//! The page's table of failures, with its writes on Redis and MariaDB.

use support::database::until;
use support::failover::{Failover, Route};
use support::failures::{Network, run_each};
use support::server::Server;
use support::time::with_timeout_after;
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio::time::error::Elapsed;

use super::*;
use crate::parcel::{LONG_LEASE, SHORT_LEASE, assert_interrupted};

/// Row of writing-by-hand.md: Redis loses the lock in a restart or failover
/// Row of writing-by-hand.md: The holder's host loses its power or network
/// Row of writing-by-hand.md: The caller hangs up
#[test]
#[ignore = "needs Redis and MariaDB"]
fn parcel_is_shipped_after_every_failure() {
    check_every_failure(Form::Plain);
}

#[test]
#[ignore = "needs Redis and MariaDB"]
fn job_ships_its_parcel_after_every_failure() {
    check_every_failure(Form::Job);
}

fn check_every_failure(form: Form) {
    run_each(&Failure::ALL, async |failure| {
        let host_dies = matches!(failure, Failure::HostIsKilled | Failure::HostGoesSilent);
        let lease = if host_dies { SHORT_LEASE } else { LONG_LEASE };
        let mut case = Case::start(form, lease).await?;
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
                // Only the end of its connection can then roll the write back.
                case.before_update("SET SESSION wait_timeout = 3600").await;
                case.host_dies(Network::kill).await?;
            }
            Failure::HostGoesSilent => case.host_dies(Network::go_silent).await?,
            Failure::RedisRestarts => case.redis_restarts().await?,
            Failure::DatabaseRefuses => case.database_refuses().await?,
        }
        assert!(case.parcel.is_shipped().await);

        // The first host works again with the same pool, and a repeated write is harmless.
        let calls = step_runs(case.parcel.id);
        case.network.heal();
        until("the first host to write", async || {
            Ok(case.ship().await.is_ok())
        })
        .await?;
        assert_eq!(step_runs(case.parcel.id), calls);
        Ok(())
    });
}

/// Row of writing-by-hand.md: Redis is unreachable
#[tokio::test]
#[ignore = "needs Redis and MariaDB"]
async fn outage_fails_a_new_write_and_delays_the_result_of_a_running_one() -> Result<()> {
    let mut case = Case::start(Form::Plain, LONG_LEASE).await?;
    let next = Parcel::create().await?;
    // The same test on PostgreSQL waits for the default of 10 s.
    let host = Host::connect(&(case.redis.url() + "?unavailable_after=2s"), &next.url).await?;
    let Shipping { caller, reply } = case.start_shipping().await;
    case.redis.kill();
    drop(reply);
    case.parcel.admin.wait_until("shipped FROM parcel").await;

    let error = with_timeout("the new write", host.ship(Form::Plain, next.id))
        .await
        .unwrap_err();
    assert!(matches!(error.downcast()?, LockError::Unavailable(_)));
    assert_eq!(step_runs(next.id), 0);
    assert!(!caller.is_finished());
    case.redis.restart();
    with_timeout("the running write", caller).await?
}

/// Row of writing-by-hand.md: Redis loses the lock in a restart or failover
#[tokio::test]
#[ignore = "needs Redis and MariaDB"]
async fn holder_on_the_new_primary_waits_at_the_fence() -> Result<()> {
    let mut parcel = Parcel::create().await?;
    let mut redis = Failover::start(Route::Sentinel).await;
    let first = Host::new(
        Client::connect(redis.url()).lease(LONG_LEASE).await?,
        &parcel.url,
    )?;
    let second = Host::connect(&redis.promote().await, &parcel.url).await?;
    let Shipping { caller, reply } =
        Shipping::start(parcel.id, first.ship(Form::Plain, parcel.id)).await;
    redis.finish();
    parcel.overlap_at_the_fence(second.ship(Form::Plain, parcel.id), reply).await?;
    assert_interrupted(with_timeout("the first write", caller).await?)
}

struct Case {
    form: Form,
    parcel: Parcel,
    /// Reaches both servers through `network`.
    host: Host,
    other: Host,
    network: Network,
    redis: Server,
}

impl Case {
    async fn start(form: Form, lease: Duration) -> Result<Self> {
        let (parcel, redis) = (Parcel::create().await?, Server::start());
        let mut network = Network::default();
        let client = Client::connect(network.route(&redis.url())).lease(lease).await?;
        Ok(Self {
            host: Host::new(client, &network.route(&parcel.url))?,
            other: Host::connect(&redis.url(), &parcel.url).await?,
            form,
            parcel,
            network,
            redis,
        })
    }

    fn ship(&self) -> BoxFuture<'static, Result<()>> {
        self.host.ship(self.form, self.parcel.id)
    }

    async fn start_shipping(&self) -> Shipping {
        Shipping::start(self.parcel.id, self.ship()).await
    }

    async fn before_update(&mut self, statement: &str) {
        let trigger =
            format!("CREATE TRIGGER fault BEFORE UPDATE ON parcel FOR EACH ROW {statement}");
        self.parcel.admin.execute(&trigger).await;
    }

    async fn retry_elsewhere(&mut self) -> Result<()> {
        assert!(!self.parcel.is_shipped().await);
        with_timeout("the retry", self.other.ship(self.form, self.parcel.id)).await
    }

    /// Returns how the caller's task has ended.
    async fn work_ends_with(&mut self, failure: Failure) -> Result<Result<Result<()>, JoinError>> {
        let Shipping { caller, reply } = self.start_shipping().await;
        reply.send(failure).expect("the write is waiting");
        let result = with_timeout_after("the write", WRITE_LIMIT, caller).await;
        self.retry_elsewhere().await?;
        assert_eq!(step_runs(self.parcel.id), 2);
        Ok(result)
    }

    async fn caller_hangs_up(&self) -> Result<()> {
        let name = self.parcel.lock_name();
        let lock = self.other.client.lock(&name);
        let holder = lock.lock().await?;
        let is_queued = async || Ok(!self.other.client.inspect(&name).await?[0].waiters.is_empty());
        tokio::select! {
            result = self.ship() => panic!("{result:?}"),
            queued = until("the write to queue", is_queued) => queued?,
        }
        until("the waiter to leave", async || Ok(!is_queued().await?)).await?;
        holder.unlock().await?;
        assert_eq!(step_runs(self.parcel.id), 0);

        let Shipping { caller, reply } = self.start_shipping().await;
        caller.abort();
        assert!(caller.await.unwrap_err().is_cancelled());
        assert!(lock.try_lock().await?.is_none());
        drop(reply);
        Ok(with_timeout("the release", lock.lock()).await?.unlock().await?)
    }

    async fn host_dies(&mut self, cut_off: fn(&Network)) -> Result<()> {
        let before_grant = Instant::now();
        let Shipping { caller, reply } = self.start_shipping().await;
        cut_off(&self.network);
        drop(reply);
        let lock = self.other.client.lock(self.parcel.lock_name());
        let guard = with_timeout_after("the expiry", SHORT_LEASE, lock.lock()).await?;
        assert!(before_grant.elapsed() >= SHORT_LEASE.mul_f64(0.99)); // allows for drift
        guard.unlock().await?;

        // Unlike the default lease, this one ends before `wait_timeout`, so wait for the rollback.
        assert!(with_timeout_after("the write", WRITE_LIMIT, caller).await?.is_err());
        self.parcel.admin.execute("SELECT * FROM parcel FOR UPDATE").await;
        self.retry_elsewhere().await?;
        assert_eq!(step_runs(self.parcel.id), 2);
        Ok(())
    }

    async fn redis_restarts(&mut self) -> Result<()> {
        let Shipping { caller, reply } = self.start_shipping().await;
        self.redis.lose_locks();
        // A new client has no backoff to wait for.
        let second = Host::connect(&self.redis.url(), &self.parcel.url).await?;
        let retry = second.ship(self.form, self.parcel.id);
        self.parcel.overlap_at_the_fence(retry, reply).await?;
        assert_interrupted(with_timeout("the first write", caller).await?)
    }

    async fn database_refuses(&mut self) -> Result<()> {
        self.before_update("SIGNAL SQLSTATE '45000'").await;
        let error: mysql_async::Error = self.ship().await.unwrap_err().downcast()?;
        assert!(
            matches!(&error, mysql_async::Error::Server(it) if it.state == "45000"),
            "{error}"
        );
        assert_eq!(
            self.parcel.admin.get::<i64>("SELECT count(*) FROM fence").await,
            0
        );
        self.parcel.admin.execute("DROP TRIGGER fault").await;
        self.retry_elsewhere().await
    }
}
