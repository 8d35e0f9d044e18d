//! Starts and administers MariaDB or, if `LOCKWRIGHT_MYSQLD` names its executable, MySQL.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::Command;

use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable};

use super::service::Service;
use super::time::with_timeout;

/// Permits running as root. Other users get a warning.
const ALLOW_ROOT: &str = "--user=root";

const SETTINGS: [&str; 5] = [
    "--innodb-buffer-pool-size=32M",
    "--innodb-use-native-aio=OFF",
    "--performance-schema=OFF",
    "--loose-innodb-log-file-size=8M",
    "--loose-innodb-redo-log-capacity=16M",
];

/// The initial configuration file. Tests of durability replace it.
const NO_FLUSHES: &str = "[mysqld]
innodb_flush_log_at_trx_commit = 2
innodb_doublewrite = OFF
sync_binlog = 0
";

fn mysqld() -> Option<OsString> {
    std::env::var_os("LOCKWRIGHT_MYSQLD")
}

/// Picks the alternative for the server under test.
pub fn for_server<T>(mariadb: T, mysql: T) -> T {
    if mysqld().is_some() { mysql } else { mariadb }
}

pub fn command(dir: &Path, port: u16, _: &[u16]) -> Command {
    let path = |option: &str, file: &str| format!("--{option}={}", dir.join(file).display());
    let program = |mariadb: &str| {
        let mut command = Command::new(mysqld().unwrap_or(mariadb.into()));
        command.args([
            path("defaults-file", "my.cnf"),
            path("datadir", "data"),
            path("tmpdir", ""),
        ]);
        command
    };
    if !dir.join("data").exists() {
        fs::write(dir.join("my.cnf"), NO_FLUSHES).expect("write the configuration");
        let sql = "SET sql_log_bin = 0;\nCREATE DATABASE IF NOT EXISTS app;\n";
        fs::write(dir.join("init.sql"), sql).expect("write the startup script");
        let output = program("mariadb-install-db")
            .args(SETTINGS)
            .args(for_server(
                ["--auth-root-authentication-method=normal", "--skip-test-db"],
                ["--initialize-insecure", ALLOW_ROOT],
            ))
            .output()
            .expect("mariadb-server must be installed");
        assert!(output.status.success(), "{output:?}");
    }
    // Debian installs the server outside an ordinary user's `PATH`.
    let debian = "/usr/sbin/mariadbd";
    let mut command = program(if Path::new(debian).exists() {
        debian
    } else {
        "mariadbd"
    });
    command
        .args(SETTINGS)
        .arg(ALLOW_ROOT)
        .args([
            path("socket", "socket"),
            path("pid-file", "pid"),
            path("init-file", "init.sql"),
        ])
        .args([format!("--port={port}"), format!("--server-id={port}")])
        .args([
            "--bind-address=127.0.0.1",
            "--loose-mysqlx=OFF",
            "--max-connections=300",
        ]);
    command
}

/// A root session in the database `app`. Its methods panic on errors.
pub struct Admin(Conn);

impl Admin {
    pub async fn connect(server: &Service) -> Self {
        Self::at(&server.url()).await
    }

    pub async fn at(url: &str) -> Self {
        let url = format!("{url}?prefer_socket=false");
        Self(Conn::from_url(url).await.expect("connect to the server"))
    }

    pub async fn execute(&mut self, sql: &str) {
        with_timeout(sql, self.0.query_drop(sql)).await.expect(sql);
    }

    /// Returns the first row.
    pub async fn get<T: FromRow + Send + 'static>(&mut self, sql: &str) -> T {
        self.0.query_first(sql).await.expect(sql).expect(sql)
    }

    /// Returns a counter from `SHOW GLOBAL STATUS`.
    pub async fn status(&mut self, name: &str) -> u64 {
        let sql = format!("SHOW GLOBAL STATUS LIKE '{name}'");
        self.get::<(String, u64)>(&sql).await.1
    }

    /// Waits until a boolean SQL expression is true.
    pub async fn wait_until(&mut self, condition: &str) {
        with_timeout(condition, async {
            while !self.get::<bool>(&format!("SELECT {condition}")).await {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        })
        .await;
    }

    /// Sets the options that the server reads at its next start, one per line. Flushes are
    /// then enabled, as they are by default.
    pub async fn write_configuration(&mut self, options: &str) {
        let data: String = self.get("SELECT @@datadir").await;
        fs::write(
            Path::new(&data).with_file_name("my.cnf"),
            format!("[mysqld]\n{options}\n"),
        )
        .expect("write the configuration");
    }
}
