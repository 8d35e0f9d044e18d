//! The servers that are slow to start. Tests share them, and each gets a new database or path.
//!
//! An etcd URL has no path, so those tests start a server each.

use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use support::mysql::Admin;
use support::service::{Service, StaticService};

pub static POSTGRES: LazyLock<StaticService> =
    LazyLock::new(|| Service::postgres_with_socket().until_exit());
pub static MYSQL: LazyLock<StaticService> = LazyLock::new(|| Service::mysql().until_exit());
static ZOOKEEPER: LazyLock<StaticService> = LazyLock::new(|| Service::zookeeper().until_exit());

fn new_name() -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    format!("test_{}", COUNT.fetch_add(1, Relaxed))
}

pub fn new_postgres_url() -> String {
    let (name, server) = (new_name(), &POSTGRES.service);
    let output = Command::new("psql")
        .args(["-Xc", &format!("CREATE DATABASE {name}"), &server.url()])
        .output()
        .expect("psql must be installed");
    assert!(output.status.success(), "{output:?}");
    format!("postgres://postgres@127.0.0.1:{}/{name}", server.port())
}

pub async fn new_mysql_url() -> String {
    let (name, server) = (new_name(), &MYSQL.service);
    Admin::connect(server).await.execute(&format!("CREATE DATABASE {name}")).await;
    format!("mysql://root@127.0.0.1:{}/{name}", server.port())
}

pub fn new_zookeeper_url() -> String {
    format!("{}/{}", ZOOKEEPER.service.url(), new_name())
}
