//! The options and forms of URLs, including those of other clients.

#[cfg(any(feature = "mysql", feature = "postgres"))]
use support::service::Service;
#[cfg(feature = "driver")]
use support::{logs, server::Server};

use super::*;

#[tokio::test(start_paused = true)]
async fn url_accepts_bare_seconds_and_foreign_options() -> TestResult {
    let url = "memory://?lease=3000&pool_size=5&socket_timeout=1&charset=utf8";
    let guard = Client::connect(url).await?.lock("a").await?;
    assert!((2900..=3000).contains(&guard.remaining().as_secs()));
    Ok(())
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn url_accepts_credentials_as_options() -> TestResult {
    let server = Server::start_with(&["--requirepass", "sesame"]);
    let client = Client::connect(server.url() + "?user=default&password=sesame").await?;
    Ok(client.lock("a").await?.unlock().await?)
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn options_of_other_clients_stay_accepted() {
    let server = Server::start();
    for option in include_str!("ignored_options.txt").split_whitespace() {
        let client = Client::connect(format!("{}?{option}=1", server.url())).await;
        client.expect(option).close().await;
    }
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn acquire_timeout_only_causes_a_warning() -> TestResult {
    let (server, _collecting) = (Server::start(), logs::collect());
    Client::connect(format!("{}?acquire_timeout=1", server.url())).await?;
    let is_warning = |line: &String| line.contains("Lock::timeout");
    assert!(logs::thread_lines().iter().any(is_warning));
    Ok(())
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_accepts_the_options_of_providers_and_sqlx() -> TestResult {
    let server = Service::postgres();
    for option in [
        "supa=base-pooler.x",
        "workaround=supabase-pooler.vercel",
        "uselibpqcompat=true",
        "ssl-mode=disable",
    ] {
        let client = Client::connect(format!("{}?{option}", server.url())).await?;
        client.lock("a").await?.unlock().await?;
    }
    Ok(())
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn pipeline_is_a_boolean_option() -> TestResult {
    let server = Service::postgres();
    let connect = |value| Client::connect(format!("{}?pipeline={value}", server.url()));
    let other = Client::connect(server.url()).await?;
    for value in ["true", "false"] {
        let client = connect(value).await?;
        let guard = client.lock("a").await?;
        assert!(other.lock("a").try_lock().await?.is_none(), "{value}");
        guard.unlock().await?;
    }
    let refused = connect("3").await;
    assert!(
        matches!(refused, Err(ConnectError::Invalid { .. })),
        "{refused:?}"
    );
    Ok(())
}

/// Asserts that each URL leads to the locks that a client of `server` holds.
#[cfg(any(feature = "mysql", feature = "postgres"))]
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
