//! The example as two processes. `tests/manual/web_services` has the limits of its middleware.

use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::Result;
use support::booking::{Behavior, BookingHost, check_every_failure};
use support::http::{JSON, request};
use support::server::Server;
use support::service::Service;
use support::time::with_timeout;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::NoTls;

use crate::command;
use crate::process::Process;

/// Makes each `COMMIT` of a booking wait for the advisory lock that this session takes.
const BLOCK_COMMITS: &str = "
    CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow_commit AFTER INSERT ON example_booking
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait_for_test();
    SELECT pg_advisory_lock(1)";

struct Instance {
    process: Process,
    port: u16,
}

impl Instance {
    async fn start(redis_url: &str, database_url: &str) -> Result<Self> {
        let mut command = command("borrowing_service", &["--url", redis_url]);
        command
            .env("DATABASE_URL", database_url)
            .env("PORT", "0")
            .stderr(Stdio::inherit());
        let mut process = Process::spawn(command)?;
        let line = process.next_line().await?;
        let port = line.trim_start_matches("listening on ").parse::<SocketAddr>()?.port();
        Ok(Self { process, port })
    }

    async fn put(&self, path: &str) -> Result<u16> {
        Ok(request(self.port, &format!("PUT {path}"), JSON, "").await?.status)
    }

    /// Retries as a caller would, until the work has started.
    async fn answer(&self, path: &str) -> Result<u16> {
        let retry = async {
            loop {
                match self.put(path).await? {
                    503 => {}
                    status => return Ok(status),
                }
            }
        };
        with_timeout("the work to start", retry).await
    }
}

impl BookingHost for Instance {
    const BOOKINGS: &str = "example_booking";
    const FENCES: &str = "example_booking_fence";

    fn port(&self) -> u16 {
        self.port
    }
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn books_once_after_every_failure() {
    check_every_failure(Behavior::BY_HAND, Instance::start);
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn lock_outlasts_a_hang_up_and_a_sigterm_during_the_commit() -> Result<()> {
    let (redis, database) = (Server::start(), Service::postgres());
    let mut first = Instance::start(&redis.url(), &database.url()).await?;
    let second = Instance::start(&redis.url(), &database.url()).await?;
    for instance in [&first, &second] {
        assert_eq!(instance.answer("/seats/1/1").await?, 200);
    }
    let (control, driver) = tokio_postgres::connect(&database.url(), NoTls).await?;
    tokio::spawn(driver);
    control.batch_execute(BLOCK_COMMITS).await?;

    let mut caller = TcpStream::connect(("127.0.0.1", first.port)).await?;
    caller.write_all(b"PUT /seats/7/1 HTTP/1.1\r\nhost: test\r\n\r\n").await?;
    let commit_is_blocked = async {
        while control.query("SELECT FROM pg_locks WHERE NOT granted", &[]).await?.is_empty() {}
        anyhow::Ok(())
    };
    with_timeout("the commit", commit_is_blocked).await?;
    caller.shutdown().await?;
    assert_eq!(
        with_timeout("the server to close", caller.read(&mut [0])).await?,
        0
    );
    first.process.signal("TERM");
    assert_eq!(first.process.next_line().await?, "draining requests");

    assert_eq!(second.put("/seats/7/2").await?, 503);
    control.batch_execute("SELECT pg_advisory_unlock(1)").await?;
    first.process.finish().await?;
    assert_eq!(second.answer("/seats/7/2").await?, 409);
    assert_eq!(second.answer("/seats/7/1").await?, 200);
    let bookings = control.query("SELECT FROM example_booking WHERE seat = 7", &[]).await?;
    assert_eq!(bookings.len(), 1);
    Ok(())
}

#[test]
fn middleware_is_that_of_the_guide() {
    let guide = include_str!("../../docs/writing-by-hand.md");
    let (_, rest) = guide.split_once("async fn finish_writes").expect("the middleware");
    let (middleware, _) = rest.split_once("\n}\n").expect("its end");
    assert!(include_str!("../../examples/borrowing_service.rs").contains(middleware));
}
