//! The checks of `lockwright doctor`. They need no privileges beyond those for locking.

use std::collections::HashMap;

use mysql_async::Row;

use super::galera;
use super::routing::on_primary;
use super::supervisor::Handle;
use crate::protocol::{BackendError, Check, Result};

/// With a shorter timeout, an ordinary replica outage makes replication asynchronous.
const MIN_SEMISYNC_TIMEOUT_MILLIS: u64 = 24 * 60 * 60 * 1000;

/// Each table, with one of its columns.
const TABLES: [(&str, &str); 6] = [
    ("lockwright_locks", "token"),
    ("lockwright_holds", "ticket"),
    ("lockwright_waiters", "ticket"),
    ("lockwright_clients", "expires_at"),
    ("lockwright_events", "ticket"),
    ("lockwright_fenced", "token"),
];

pub async fn run(worker: &Handle, verifies_server: bool) -> Result<Vec<Check>> {
    let mut settings = Settings(HashMap::new());
    for sql in [
        "SHOW GLOBAL VARIABLES",
        "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync%'",
        "SHOW SESSION STATUS LIKE 'Ssl_version'",
    ] {
        for (name, value) in worker.query::<(String, Option<String>)>(on_primary(sql)).await? {
            // MySQL 8.0.26 renamed the semisynchronous replication settings.
            let name = name
                .to_lowercase()
                .replace("_master_", "_source_")
                .replace("_slave", "_replica");
            settings.0.insert(name, value.unwrap_or_default());
        }
    }
    Ok(vec![
        // Connecting has verified both versions.
        Check::Passed(format!(
            "server version {}, schema version 1",
            settings.get("version")
        )),
        Check::Passed(match settings.get("ssl_version") {
            "" => "connected without TLS".to_owned(),
            version if verifies_server => format!("connected with {version}"),
            version => format!("connected with {version}, but the server was not verified"),
        }),
        check_permissions(worker).await?,
        settings.check_durability(),
        if worker.reaches_several_writers() {
            Check::Failed(galera::SEVERAL_WRITERS.to_owned())
        } else {
            settings.check_replication()
        },
    ])
}

async fn check_permissions(worker: &Handle) -> Result<Check> {
    for (table, column) in TABLES {
        let sql = format!(
            "EXPLAIN INSERT IGNORE INTO {table} ({column}) VALUES (0);
            EXPLAIN UPDATE {table} SET {column} = {column};
            EXPLAIN DELETE FROM {table}"
        );
        match worker.query::<Row>(sql).await {
            Ok(_) => {}
            Err(BackendError::Permanent(reason)) => return Ok(Check::Failed(reason.to_string())),
            Err(error) => return Err(error),
        }
    }
    Ok(Check::Passed(
        "the user can read and write all lockwright tables".to_owned(),
    ))
}

/// Server variables and status values, by lowercase name.
struct Settings(HashMap<String, String>);

impl Settings {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn is_on(&self, name: &str) -> bool {
        self.get(name) == "ON"
    }

    fn check_durability(&self) -> Check {
        let setting = if matches!(self.get("innodb_flush_log_at_trx_commit"), "0" | "2") {
            "innodb_flush_log_at_trx_commit"
        } else if self.is_on("log_bin") && self.get("sync_binlog") != "1" {
            "sync_binlog"
        } else {
            return Check::Passed("commits are flushed to disk".to_owned());
        };
        Check::Warning(format!(
            "{setting} is {}, so a crash can lose locks (set it to 1)",
            self.get(setting)
        ))
    }

    fn check_replication(&self) -> Check {
        let semisync = |name| self.get(&format!("rpl_semi_sync_source_{name}"));
        let warning = if self.is_on("wsrep_on")
            || !self.get("group_replication_group_name").is_empty()
        {
            "this server uses Galera or Group Replication, which are untested (all clients must \
             use one node, and a new primary must apply its backlog first)"
        } else if !self.is_on("log_bin") {
            return Check::Passed("log_bin is OFF, so there are no binary log replicas".to_owned());
        } else if semisync("status") != "ON" {
            "semisynchronous replication is not active, so a failover to a replica can lose locks \
             (enable it if you fail over)"
        } else if semisync("wait_point") != "AFTER_SYNC" {
            "the semisynchronous wait point is AFTER_COMMIT, so clients can read writes that a \
             failover loses (set it to AFTER_SYNC)"
        } else if semisync("timeout").parse().unwrap_or(0) < MIN_SEMISYNC_TIMEOUT_MILLIS
            || semisync("wait_no_replica") != "ON"
        {
            "semisynchronous replication becomes asynchronous while no replica responds (set its \
             timeout to 4294967295, and wait_no_replica or wait_no_slave to ON)"
        } else {
            return Check::Passed("commits wait for a semisynchronous replica".to_owned());
        };
        Check::Warning(warning.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, Settings};

    #[test]
    fn each_unsafe_replication_setting_is_reported() {
        let safe = [
            ("log_bin", "ON"),
            ("rpl_semi_sync_source_status", "ON"),
            ("rpl_semi_sync_source_wait_point", "AFTER_SYNC"),
            ("rpl_semi_sync_source_timeout", "4294967295"),
            ("rpl_semi_sync_source_wait_no_replica", "ON"),
        ];
        let check = |change: Option<(&str, &str)>| {
            let pairs = safe.into_iter().chain(change);
            Settings(pairs.map(|(name, value)| (name.into(), value.into())).collect())
                .check_replication()
        };
        assert!(matches!(check(None), Check::Passed(_)));
        for (name, value, expected) in [
            ("wsrep_on", "ON", "Galera"),
            ("rpl_semi_sync_source_status", "OFF", "not active"),
            (
                "rpl_semi_sync_source_wait_point",
                "AFTER_COMMIT",
                "wait point",
            ),
            (
                "rpl_semi_sync_source_timeout",
                "10000",
                "becomes asynchronous",
            ),
            (
                "rpl_semi_sync_source_wait_no_replica",
                "OFF",
                "becomes asynchronous",
            ),
        ] {
            let result = check(Some((name, value)));
            assert!(
                matches!(result, Check::Warning(text) if text.contains(expected)),
                "{name}"
            );
        }
    }
}
