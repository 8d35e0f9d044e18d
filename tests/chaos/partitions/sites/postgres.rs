//! PostgreSQL with a synchronous standby.

use support::postgres;
use support::server::data_dir;
use tokio_postgres::{Error, NoTls};

use super::sql::Database;
use crate::partitions::host::{Host, Process, host_list, wait_until};

const PORT: u16 = 5432;

pub struct Postgres;

impl Database for Postgres {
    fn url(hosts: &[Host]) -> String {
        format!("postgres://postgres@{}/postgres", host_list(hosts, PORT))
    }

    async fn start_primary(host: Host) -> Process {
        start(host, None).await
    }

    /// The standby is cloned before replication becomes synchronous, so once promoted it commits alone.
    async fn start_replica(host: Host, primary: Host) -> Process {
        let process = start(host, Some(primary)).await;
        for sql in [
            "ALTER SYSTEM SET synchronous_standby_names = '*'",
            "SELECT pg_reload_conf()",
        ] {
            execute(primary, sql).await.expect(sql);
        }
        Self::wait_for_replication(primary).await;
        process
    }

    async fn promote(replica: Host) {
        execute(replica, "SELECT pg_promote()").await.expect("promote the standby");
    }

    async fn wait_for_replication(primary: Host) {
        let sql = "SELECT FROM pg_stat_replication \
            WHERE sync_state = 'sync' AND flush_lsn = pg_current_wal_flush_lsn()";
        wait_until("synchronous replication", async || {
            execute(primary, sql).await.expect(sql) > 0
        })
        .await;
    }
}

async fn start(host: Host, primary: Option<Host>) -> Process {
    let dir = data_dir();
    let primary = primary.map(|primary| (primary.address(), PORT).into());
    let mut command = postgres::command(dir.path(), PORT, primary);
    let rules = "host all all 127.0.0.0/8 trust\nhost replication all 127.0.0.0/8 trust\n";
    std::fs::write(dir.path().join("pg_hba.conf"), rules).expect("write the configuration");
    command.args(["-h", &host.address().to_string()]);
    command.args(["-c", "wal_retrieve_retry_interval=100ms"]);
    command.args(["-c", "wal_keep_size=64MB", "-c", "max_wal_size=64MB"]);
    let process = host.spawn(command, dir, "QUIT");
    wait_until("PostgreSQL", async || execute(host, "SELECT").await.is_ok()).await;
    process
}

/// Runs one statement and returns the number of rows.
async fn execute(host: Host, sql: &str) -> Result<u64, Error> {
    let (client, connection) = tokio_postgres::connect(&Postgres::url(&[host]), NoTls).await?;
    tokio::spawn(connection);
    client.execute(sql, &[]).await
}
