//! A leader's transaction that cannot finish does not keep its successors from writing.

use std::time::Duration;

use anyhow::Result;
use support::database::{connect, create_database, until_blocked};
use support::failures::{Failure, Network, run_each};
use support::service::Service;
use support::time::with_timeout_after;

use crate::command;
use crate::process::Process;

/// Makes a leader's `INSERT` wait for this session. The example creates that table itself.
const PAUSE_INSERTS: &str = "
    CREATE FUNCTION add_pause() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
        ALTER TABLE IF EXISTS example_started_job
            ADD CHECK (pg_advisory_xact_lock_shared(1)::text = '');
    END $$;
    CREATE EVENT TRIGGER add_pause ON ddl_command_end WHEN TAG IN ('CREATE TABLE')
        EXECUTE FUNCTION add_pause();
    SELECT pg_advisory_lock(1)";

const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
#[ignore = "needs PostgreSQL"]
fn stranded_transaction_rolls_back() {
    let postgres = Service::postgres();
    let failures = [
        Failure::WorkHangs,
        Failure::HostIsKilled,
        Failure::HostGoesSilent,
    ];
    run_each(&failures, async |failure| {
        let (url, mut network) = (create_database(&postgres).await?, Network::default());
        let database = connect(&url).await?;
        database.batch_execute(PAUSE_INSERTS).await?;
        let _leader = start(&network.route(&url))?;
        until_blocked(&database, 1).await?;
        match failure {
            Failure::HostIsKilled => network.kill(),
            Failure::HostGoesSilent => network.go_silent(),
            _ => {}
        }
        if failure != Failure::WorkHangs {
            database.batch_execute("SELECT pg_advisory_unlock(1)").await?;
        }

        let successor = connect(&url).await?;
        let read_term = successor.query_one("SELECT term FROM example_scheduler FOR UPDATE", &[]);
        let row = with_timeout_after("the rollback", IDLE_TIMEOUT, read_term).await?;
        assert_eq!(row.get::<_, i64>("term"), 0);
        Ok(())
    });
}

fn start(database_url: &str) -> Result<Process> {
    let mut leader = command("leader", &[]);
    leader.env("DATABASE_URL", database_url);
    Process::spawn(leader)
}
