//! MariaDB or MySQL with a lossless semisynchronous replica.

use std::fs;

use mysql_async::Conn;
use support::mysql::{Admin, command};
use support::server::data_dir;

use super::sql::Database;
use crate::deployments::mysql::{
    dialect, promote, replicate_from, semisynchronous_options, wait_for_replication,
};
use crate::partitions::host::{Host, Process, host_list, wait_until};

const PORT: u16 = 3306;

const STARTUP_SCRIPT: &str = "SET sql_log_bin = 0;
CREATE DATABASE IF NOT EXISTS app;
CREATE USER IF NOT EXISTS root@'%';
GRANT ALL ON *.* TO root@'%';
";

pub struct MySql;

impl Database for MySql {
    fn url(hosts: &[Host]) -> String {
        format!("mysql://root@{}/app", host_list(hosts, PORT))
    }

    async fn start_primary(host: Host) -> Process {
        start(host, "").await
    }

    /// The new replica replays the primary's whole binary log.
    async fn start_replica(host: Host, primary: Host) -> Process {
        let process = start(host, "read_only = ON").await;
        let sql = replicate_from((primary.address(), PORT).into());
        admin(host).await.execute(&sql).await;
        let sql = "SELECT COUNT(*) > 0 FROM information_schema.processlist \
            WHERE state LIKE '%has sent all binlog%'";
        wait_until("the replica to catch up", async || {
            admin(primary).await.get(sql).await
        })
        .await;
        let enable = dialect("set global rpl_semi_sync_source_enabled = ON");
        admin(primary).await.execute(&enable).await;
        Self::wait_for_replication(primary).await;
        process
    }

    async fn promote(replica: Host) {
        promote(admin(replica).await).await;
    }

    async fn wait_for_replication(primary: Host) {
        wait_for_replication(admin(primary).await).await;
    }
}

/// Starts a server that commits without a replica, until it gets one.
async fn start(host: Host, options: &str) -> Process {
    let dir = data_dir();
    let mut command = command(dir.path(), PORT, &[]);
    let options = format!(
        "[mysqld]\n{}\n{}\nskip_name_resolve\n{options}\n",
        semisynchronous_options(),
        dialect("rpl_semi_sync_source_enabled = OFF"),
    );
    fs::write(dir.path().join("my.cnf"), options).expect("write the configuration");
    fs::write(dir.path().join("init.sql"), STARTUP_SCRIPT).expect("write the startup script");
    command.arg(format!("--bind-address={}", host.address()));
    // A replica skips the events with its own ID, which the host's previous server may have had.
    command.arg(format!("--server-id={}", fastrand::u32(1..)));
    let process = host.spawn(command, dir, "KILL");
    let url = format!("{}?prefer_socket=false", MySql::url(&[host]));
    wait_until("MySQL", async || Conn::from_url(&url).await.is_ok()).await;
    process
}

async fn admin(host: Host) -> Admin {
    Admin::at(&MySql::url(&[host])).await
}
