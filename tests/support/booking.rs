//! Runs a service that books seats against every failure: that of the guide, or the example.
//!
//! The handlers have no hooks, so the database and the network cause each failure.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::database::{Servers, create_tables};
use crate::failures::{Failure, Network, run_each};
use crate::service::Service;
use crate::time::with_timeout_after;

/// How long `transaction` waits for a commit, which is above the other limits.
const LONGEST_LIMIT: Duration = Duration::from_secs(16);
const RESUME: &str = "SELECT pg_advisory_unlock(1)";

/// One process that serves `PUT /seats/{seat}/{customer}`, and the names of its tables.
pub trait BookingHost {
    const BOOKINGS: &str;
    const FENCES: &str;

    fn port(&self) -> u16;
}

/// How the forms of a write differ.
#[derive(Clone, Copy)]
pub struct Behavior {
    pub status_after_time_limit: u16,
    /// Whether a booking that has not reached its `COMMIT` continues without its caller.
    pub finishes_after_hang_up: bool,
}

impl Behavior {
    pub const BY_HAND: Self = Self {
        status_after_time_limit: 500,
        finishes_after_hang_up: true,
    };
}

/// Customer 1's request meets the failure, and customer 2 then asks another host for the same seat.
///
/// `start` takes the URLs of Redis and of the database.
pub fn check_every_failure<H: BookingHost>(
    behavior: Behavior,
    start: impl AsyncFn(&str, &str) -> Result<H> + Sync,
) {
    let postgres = Arc::new(Service::postgres());
    run_each(&Failure::ALL, async |failure| {
        let mut case = Case::start(&postgres, failure, &start).await?;
        match failure {
            Failure::WorkFails => case.fence_rejects().await,
            Failure::WorkPanics => case.work_panics().await,
            Failure::WorkHangs => case.database_goes_silent(behavior).await,
            Failure::WorkOutlastsLimit => case.commit_is_late().await,
            Failure::CallerHangsUp => case.caller_hangs_up(behavior).await,
            Failure::HostIsKilled => case.host_dies(Network::kill).await,
            Failure::HostGoesSilent => case.host_dies(Network::go_silent).await,
            Failure::RedisRestarts => case.redis_restarts().await,
            Failure::DatabaseRefuses => case.database_refuses().await,
        }
    });
}

struct Request(BufReader<TcpStream>);

impl Request {
    async fn send(host: &impl BookingHost, customer: i64) -> Result<Self> {
        let mut stream = TcpStream::connect(("127.0.0.1", host.port())).await?;
        let request = format!("PUT /seats/7/{customer} HTTP/1.1\r\nhost: test\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns `None` if the server closes the connection instead.
    async fn status(&mut self) -> Result<Option<u16>> {
        let mut line = String::new();
        with_timeout_after("a response", LONGEST_LIMIT, self.0.read_line(&mut line)).await?;
        Ok(line.split(' ').nth(1).map(str::parse).transpose()?)
    }
}

/// Repeats a request for as long as its status is one of `retried`.
async fn answer(host: &impl BookingHost, customer: i64, retried: &[u16]) -> Result<Option<u16>> {
    let retry = async {
        loop {
            match Request::send(host, customer).await?.status().await? {
                Some(status) if retried.contains(&status) => sleep(Duration::from_millis(50)).await,
                status => return Ok(status),
            }
        }
    };
    with_timeout_after("a final answer", LONGEST_LIMIT, retry).await
}

enum PauseIn {
    Insert,
    Commit,
}

struct Case<H> {
    failing: H,
    other: H,
    to_redis: Network,
    /// Its network carries only the connections to the database, which can fail separately.
    servers: Servers,
}

impl<H: BookingHost> Case<H> {
    async fn start(
        postgres: &Arc<Service>,
        failure: Failure,
        start: &impl AsyncFn(&str, &str) -> Result<H>,
    ) -> Result<Self> {
        let mut servers = Servers::start_on(postgres).await?;
        create_tables(&servers.database, &["writing.md", "web-services.md"]).await?;
        // The long lease keeps an expiry from passing for a release.
        let host_dies = matches!(failure, Failure::HostIsKilled | Failure::HostGoesSilent);
        let lease = if host_dies { "?lease=6s" } else { "?lease=5m" };
        let mut to_redis = Network::default();
        let redis_url = to_redis.route(&servers.redis.url()) + lease;
        let case = Self {
            failing: start(&redis_url, &servers.routed_database_url()).await?,
            other: start(&servers.redis.url(), &servers.database_url).await?,
            to_redis,
            servers,
        };
        // Connects the client, and creates the fence's row.
        assert_eq!(answer(&case.failing, 1, &[500, 503]).await?, Some(200));
        case.execute("DELETE FROM $bookings").await?;
        Ok(case)
    }

    async fn execute(&self, sql: &str) -> Result<()> {
        let sql = sql.replace("$bookings", H::BOOKINGS).replace("$fences", H::FENCES);
        Ok(self.servers.database.batch_execute(&sql).await?)
    }

    /// Returns a request that waits for [`RESUME`].
    async fn start_booking(&self, pause: PauseIn) -> Result<Request> {
        let timing = match pause {
            PauseIn::Insert => "IMMEDIATE",
            PauseIn::Commit => "DEFERRED",
        };
        let trigger = format!(
            "CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
                AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON $bookings INITIALLY {timing}
                FOR EACH ROW EXECUTE FUNCTION pause();
            SELECT pg_advisory_lock(1)"
        );
        self.execute(&trigger).await?;
        loop {
            let mut request = Request::send(&self.failing, 1).await?;
            tokio::select! {
                blocked = self.servers.until_blocked(1) => return blocked.map(|()| request),
                status = request.status() => assert_eq!(status?, Some(503)),
            }
        }
    }

    /// Also asserts that the host which has failed works again.
    async fn assert_seat_goes_to(&self, winner: i64) -> Result<()> {
        let expected = |customer| Some(if customer == winner { 200 } else { 409 });
        assert_eq!(answer(&self.other, 2, &[500, 503]).await?, expected(2));
        self.to_redis.heal();
        self.servers.network.heal();
        assert_eq!(answer(&self.failing, 1, &[500, 503]).await?, expected(1));
        let select = format!("SELECT customer FROM {}", H::BOOKINGS);
        assert_eq!(
            self.servers.database.query_one(&select, &[]).await?.get::<_, i64>(0),
            winner
        );
        Ok(())
    }

    async fn fence_rejects(&self) -> Result<()> {
        self.execute(&format!("UPDATE $fences SET token = {}", i64::MAX)).await?;
        assert_eq!(answer(&self.failing, 1, &[503]).await?, Some(500));
        self.execute("DELETE FROM $fences").await?;
        self.assert_seat_goes_to(2).await
    }

    /// `Row::get` of tokio-postgres panics on an unexpected `NULL`. sqlx returns an error instead.
    async fn work_panics(&self) -> Result<()> {
        self.execute("ALTER TABLE $bookings ALTER customer DROP NOT NULL").await?;
        self.execute("INSERT INTO $bookings VALUES (7, NULL)").await?;
        assert_eq!(answer(&self.failing, 1, &[503]).await?, Some(500));
        self.execute("DELETE FROM $bookings").await?;
        self.assert_seat_goes_to(2).await
    }

    async fn database_refuses(&self) -> Result<()> {
        self.execute("ALTER TABLE $bookings ADD CHECK (customer <> 1)").await?;
        assert_eq!(answer(&self.failing, 1, &[503]).await?, Some(500));
        self.assert_seat_goes_to(2).await
    }

    async fn database_goes_silent(&self, behavior: Behavior) -> Result<()> {
        self.servers.network.go_silent();
        let expected = behavior.status_after_time_limit;
        let retried: &[u16] = if expected == 503 { &[] } else { &[503] };
        assert_eq!(answer(&self.failing, 1, retried).await?, Some(expected));
        self.assert_seat_goes_to(2).await
    }

    async fn commit_is_late(&self) -> Result<()> {
        assert_eq!(
            self.start_booking(PauseIn::Commit).await?.status().await?,
            Some(500)
        );
        self.assert_next_holder_waits_for_the_commit().await
    }

    async fn redis_restarts(&mut self) -> Result<()> {
        let _request = self.start_booking(PauseIn::Commit).await?;
        self.servers.redis.restart();
        self.assert_next_holder_waits_for_the_commit().await
    }

    async fn assert_next_holder_waits_for_the_commit(&self) -> Result<()> {
        let overlap = async {
            self.servers.until_blocked(2).await?;
            self.execute(RESUME).await
        };
        tokio::try_join!(self.assert_seat_goes_to(1), overlap)?;
        Ok(())
    }

    async fn caller_hangs_up(&self, behavior: Behavior) -> Result<()> {
        let mut request = self.start_booking(PauseIn::Insert).await?;
        request.0.shutdown().await?;
        assert_eq!(request.status().await?, None);
        self.execute(RESUME).await?;
        self.assert_seat_goes_to(if behavior.finishes_after_hang_up {
            1
        } else {
            2
        })
        .await
    }

    async fn host_dies(&self, cut_off: fn(&Network)) -> Result<()> {
        let _request = self.start_booking(PauseIn::Insert).await?;
        cut_off(&self.to_redis);
        cut_off(&self.servers.network);
        self.execute(RESUME).await?;
        self.assert_seat_goes_to(2).await
    }
}
