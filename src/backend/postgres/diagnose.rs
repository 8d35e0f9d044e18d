//! The checks that `lockwright doctor` runs on a PostgreSQL server.

use std::collections::HashMap;

use super::connection::{Connection, SessionInfo};
use crate::protocol::Check::{self, Failed, Passed, Warning};
use crate::protocol::Result;

/// Returns `name=value` rows, and needs no privilege beyond access to the schema.
const FACTS: &str = "
    SELECT name || '=' || setting FROM pg_settings WHERE name IN ('server_version', 'fsync',
        'full_page_writes', 'autovacuum', 'track_activities', 'synchronous_standby_names')
    UNION ALL SELECT 'standbys=' || count(*) FROM pg_stat_replication
    UNION ALL SELECT 'unlogged=' || string_agg(oid::regclass::text, ', ') FROM pg_class
        WHERE relnamespace = 'lockwright'::regnamespace AND relpersistence <> 'p'
            AND relname IN ('ticket', 'fenced', 'token')
    UNION ALL SELECT 'missing=' || string_agg(privilege || ' on ' || name, ', ')
        FROM unnest(ARRAY['lockwright.ticket', 'lockwright.fenced']) name,
            unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege
        WHERE NOT has_table_privilege(name, privilege)
            AND (name, privilege) <> ('lockwright.fenced', 'DELETE')
    UNION ALL SELECT 'may_advance_tokens=' || has_sequence_privilege('lockwright.token', 'UPDATE')";

/// Settings that should be on, and the consequence if they are not.
const SETTINGS: [(&str, &str); 4] = [
    ("fsync", "a power failure can lose granted locks"),
    (
        "full_page_writes",
        "a power failure can corrupt locks unless the storage prevents torn pages",
    ),
    ("autovacuum", "released locks bloat lockwright.ticket"),
    (
        "track_activities",
        "blocked sessions can fill a pooler during a stall",
    ),
];

struct Facts<'a>(HashMap<&'a str, &'a str>);

pub async fn run(connection: &Connection) -> Result<Vec<Check>> {
    let rows = connection.read(FACTS, &[]).await?;
    let facts = Facts(rows.iter().filter_map(|row| row.split_once('=')).collect());
    let session = connection.wait_for_info().await?;
    let mut checks = vec![
        facts.version(),
        transport(session),
        facts.privileges(),
        facts.replication(),
    ];
    checks.extend(SETTINGS.map(|(name, consequence)| match facts.get(name) {
        "on" => Passed(format!("{name} is on")),
        value => Warning(format!("{name} is {value}, so {consequence} (turn it on)")),
    }));
    if let Some(tables) = facts.0.get("unlogged") {
        checks.push(Failed(format!(
            "a crash or failover empties the unlogged {tables} (run ALTER TABLE ... SET LOGGED)"
        )));
    }
    Ok(checks)
}

fn transport(session: SessionInfo) -> Check {
    let encryption = if session.is_unix_socket {
        "over a Unix socket"
    } else if !session.is_encrypted {
        "without TLS"
    } else if session.verifies_server {
        "with TLS"
    } else {
        "with TLS, but the server was not verified"
    };
    let route = if session.is_direct {
        "directly"
    } else if !session.is_shared {
        "through a pooler, proxy or NAT"
    } else {
        "through a pooler, without notifications (if it pools by session, set pgbouncer=false)"
    };
    let pipelining = if session.is_pipelined {
        "with pipelining"
    } else {
        "sending one statement at a time"
    };
    Passed(format!("connected {route}, {encryption}, {pipelining}"))
}

impl Facts<'_> {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).copied().unwrap_or_default()
    }

    fn version(&self) -> Check {
        let version = self.get("server_version");
        Passed(format!("PostgreSQL {version}, schema version 2"))
    }

    fn privileges(&self) -> Check {
        match (self.get("missing"), self.get("may_advance_tokens")) {
            ("", "true") => Passed("the role has all privileges that lockwright uses".to_owned()),
            ("", _) => Warning(
                "the role lacks UPDATE on the sequence lockwright.token, so fencing tokens can \
                 fall after a restore (grant it)"
                    .to_owned(),
            ),
            (missing, _) => Failed(format!(
                "the role lacks {missing} (grant ALL on the tables in schema lockwright)"
            )),
        }
    }

    fn replication(&self) -> Check {
        match (self.get("synchronous_standby_names"), self.get("standbys")) {
            ("", "0") => Passed("no standby is connected".to_owned()),
            ("", _) => Warning(
                "replication is asynchronous, so a failover can grant a lock twice (set synchronous_standby_names)".to_owned(),
            ),
            (names, "0") => Failed(format!(
                "synchronous_standby_names is {names:?} but no standby is connected, so grants \
                 cannot commit (start a standby)"
            )),
            (names, _) => Passed(format!("synchronous_standby_names is {names:?}")),
        }
    }
}
