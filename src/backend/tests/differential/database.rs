//! A SQL server with the lock schema, and a clock that only the test advances.

use std::time::Duration;

use support::mysql::Admin;
use support::service::Service;
use support::time::with_timeout;

use crate::backend::{BackendKind, BackendOptions};
use crate::protocol::{BackendHandle, PAUSE_TICKET};
use crate::url::Url;

/// The time is in microseconds.
const CLOCK: &str = "CREATE TABLE clock (us BIGINT); INSERT INTO clock VALUES (4000000000000000)";

const POSTGRES_CLOCK: &str = "
    CREATE FUNCTION clock_timestamp() RETURNS timestamptz LANGUAGE plpgsql
        AS 'BEGIN RETURN to_timestamp((SELECT us FROM clock) / 1000000); END';
    ALTER ROLE postgres SET search_path = public, pg_catalog;
    ALTER ROLE postgres SET jit = off";

pub struct Database {
    admin: Session,
    server: Service,
}

enum Session {
    Postgres(tokio_postgres::Client),
    Mysql(Admin),
}

/// Replaces a piece of text in a file under `sql/`.
pub struct Patch {
    pub file: &'static str,
    pub original: &'static str,
    pub replacement: &'static str,
}

impl Database {
    pub async fn postgres() -> Self {
        let server = Service::postgres();
        let config = format!("host=127.0.0.1 port={} user=postgres", server.port());
        let (admin, connection) =
            tokio_postgres::connect(&config, tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        admin.batch_execute(&format!("{CLOCK}; {POSTGRES_CLOCK}")).await.unwrap();
        Self::install(server, Session::Postgres(admin)).await
    }

    pub async fn mysql() -> Self {
        let server = Service::mysql();
        let mut admin = Admin::connect(&server).await;
        admin.execute(CLOCK).await;
        let mut database = Self::install(server, Session::Mysql(admin)).await;
        let clock = Patch {
            file: "mysql/procedures/dispatch.v1.sql",
            original: "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
            replacement: "(SELECT us FROM clock)",
        };
        database.apply(&clock).await;
        database
    }

    async fn install(server: Service, admin: Session) -> Self {
        let database = Self { admin, server };
        database.connect("installer-0000000000000000").await.backend.close();
        database
    }

    pub async fn connect(&self, client_id: &str) -> BackendHandle {
        let url = Url::parse(&self.server.url()).unwrap();
        let options = BackendOptions {
            // The timeouts grow with it.
            lease: Duration::from_secs(600),
            ..BackendOptions::for_test(&url, client_id)
        };
        let handle = BackendKind::from_scheme(&url.scheme).unwrap().open(url, &options).unwrap();
        let is_ready = async {
            while handle.backend.ping(client_id).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        with_timeout("the schema", is_ready).await;
        handle
    }

    pub async fn apply(&mut self, patch: &Patch) {
        let path = format!("{}/sql/{}", env!("CARGO_MANIFEST_DIR"), patch.file);
        let source = std::fs::read_to_string(path).unwrap();
        assert_eq!(
            source.matches(patch.original).count(),
            1,
            "{}",
            patch.original
        );
        let mut routines = &*source;
        if let Session::Mysql(admin) = &mut self.admin {
            routines = source.split("//").find(|it| it.contains(patch.original)).unwrap();
            let (_, signature) = routines.split_once("CREATE PROCEDURE ").unwrap();
            let (name, _) = signature.split_once('(').unwrap();
            admin.execute(&format!("DROP PROCEDURE {name}")).await;
        }
        self.execute(&routines.replace(patch.original, patch.replacement)).await;
    }

    pub async fn advance(&mut self, time: Duration) {
        self.execute(&format!("UPDATE clock SET us = us + {}", time.as_micros())).await;
    }

    /// Returns `<ticket> <owner> <remaining ms>` for each hold, sorted, and then each waiter's ticket.
    pub async fn rows(&mut self, lock: &str) -> Vec<String> {
        let (holds, waiters): (Option<String>, Option<String>) = match &mut self.admin {
            Session::Postgres(admin) => {
                let query = format!(
                    "SELECT string_agg(concat_ws(' ', ticket, owner,
                            (extract(epoch FROM ends) * 1000)::bigint - us / 1000), ',')
                            FILTER (WHERE token IS NOT NULL),
                        string_agg(ticket, ',' ORDER BY place) FILTER (WHERE token IS NULL)
                    FROM lockwright.ticket, clock WHERE lock LIKE '%{lock}'"
                );
                let row = admin.query_one(&query, &[]).await.unwrap();
                (row.get(0), row.get(1))
            }
            Session::Mysql(admin) => {
                let query = format!(
                    "SELECT (SELECT GROUP_CONCAT(CONCAT_WS(' ', ticket, owner, (expires_at - us) DIV 1000))
                            FROM lockwright_holds, clock WHERE lock_name LIKE '%{lock}'),
                        (SELECT GROUP_CONCAT(ticket ORDER BY queue_order)
                            FROM lockwright_waiters WHERE lock_name LIKE '%{lock}')"
                );
                admin.get(&query).await
            }
        };
        let holds = holds.iter().flat_map(|it| it.split(','));
        let mut rows = Vec::from_iter(holds.filter(|it| !it.starts_with(PAUSE_TICKET)));
        rows.sort();
        rows.extend(waiters.iter().flat_map(|it| it.split(',')));
        rows.into_iter().map(str::to_owned).collect()
    }

    async fn execute(&mut self, sql: &str) {
        match &mut self.admin {
            Session::Postgres(admin) => admin.batch_execute(sql).await.unwrap(),
            Session::Mysql(admin) => admin.execute(sql).await,
        }
    }
}
