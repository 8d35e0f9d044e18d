//! The ways in which a URL names a Unix socket, and PostgreSQL's `host`, `port` and `dbname`.

use support::service::Service;

use super::*;

/// Asserts that each URL leads to the locks that a client of `server` holds.
async fn assert_reach(server: &Service, urls: &[String]) -> TestResult {
    let holder = Client::connect(server.url()).await?;
    let guard = holder.lock("a").await?;
    for url in urls {
        let client = Client::connect(url).await?;
        assert!(client.lock("a").try_lock().await?.is_none(), "{url}");
    }
    Ok(guard.unlock().await?)
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_accepts_the_hosts_of_libpq() -> TestResult {
    let server = Service::postgres_with_socket();
    let (directory, port) = (server.directory().display().to_string(), server.port());
    let encoded = directory.replace('/', "%2F");
    let urls = [
        format!("postgres://postgres@/postgres?host={directory}&port={port}"),
        format!("postgres://postgres@{encoded}:{port}/postgres"),
        format!("postgres://postgres@/other?host=127.0.0.1&port={port}&dbname=postgres"),
    ];
    assert_reach(&server, &urls).await
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn mysql_accepts_each_name_for_a_socket() -> TestResult {
    let server = Service::mysql();
    let setup = "CREATE USER app@localhost; GRANT ALL ON app.* TO app@localhost";
    support::mysql::Admin::connect(&server).await.execute(setup).await;
    let path = server.directory().join("socket").display().to_string();
    let urls = [
        format!("mysql://app@/app?socket={path}"),
        format!("mysql://app@/app?unix_socket={path}"),
        format!("mysql://app@/app?socketPath={path}"),
        format!("mysql://app@{}/app", path.replace('/', "%2F")),
    ];
    assert_reach(&server, &urls).await
}
