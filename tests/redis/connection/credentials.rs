//! Short-lived credentials, and settings that come from the application's own client.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use client_support::clients::wait_until_no_locks;
use lockwright::{Client, Config, ConnectError, Credentials};
use support::logs;
use support::server::Server;
use support::time::eventually;
use tokio::runtime::Runtime;

use crate::{MILLI, Result, SECOND};

const PASSWORD: &str = "s#e/s@a:m%e?";

fn add_user(server: &Server, user: &str, password: &str) {
    let password = format!(">{password}");
    let rules = ["ACL", "SETUSER", user, "on", &password, "~*", "&*", "+@all"];
    server.connection().ok(&rules);
}

/// Returns the connection ID and the user of each authenticated client.
fn logins(server: &Server) -> Vec<(String, String)> {
    let mut clients = server.clients();
    clients.retain(|client| client["user"] != "default");
    let login = |it: &std::collections::BTreeMap<_, String>| (it["id"].clone(), it["user"].clone());
    clients.iter().map(login).collect()
}

fn count_lines(text: &str) -> usize {
    let lines = logs::thread_lines();
    lines.iter().filter(|line| line.contains(text)).count()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn live_connection_is_authenticated_again_before_the_expiry() -> Result {
    let server = Server::start();
    let _collecting = logs::collect();
    add_user(&server, "first", "sesame-first");
    let user = Arc::new(Mutex::new("first"));
    let current = user.clone();
    let provider = move || {
        let user = *current.lock().unwrap();
        let credentials = Credentials::new(format!("sesame-{user}")).user(user);
        async move { anyhow::Ok(credentials.expires_in(2 * SECOND)) }
    };
    let client = Client::connect(server.url()).credentials(provider).await?;
    let guard = client.lock("a").await?;
    let id = logins(&server).remove(0).0;

    // The server does not know these credentials yet, and the connection keeps the old ones.
    *user.lock().unwrap() = "second";
    eventually("the warning", || count_lines("cannot refresh") > 0).await;
    client.ping().await?;
    add_user(&server, "second", "sesame-second");
    let expected = [(id, "second".to_owned())];
    eventually("the new login", || logins(&server) == expected).await;

    // This closes the connections of that user, as a provider does when a token expires.
    server.connection().ok(&["ACL", "DELUSER", "first"]);
    guard.unlock().await?;
    assert_eq!(logins(&server), expected);
    assert_eq!(count_lines("cannot refresh"), 1);
    assert!(!logs::lines().iter().any(|line| line.contains("sesame-")));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn failing_provider_is_retried_and_then_bridged() -> Result {
    let server = Server::start();
    add_user(&server, "shop", PASSWORD);
    let (calls, is_down) = (Arc::<AtomicU32>::default(), Arc::<AtomicBool>::default());
    let state = (calls.clone(), is_down.clone());
    let provider = move || {
        let fails = state.0.fetch_add(1, SeqCst) == 0 || state.1.load(SeqCst);
        let credentials = Credentials::new(PASSWORD).user("shop");
        async move { (!fails).then_some(credentials).ok_or("no token") }
    };
    let client = Client::connect(server.url()).credentials(provider).await?;
    assert_eq!(calls.load(SeqCst), 2);

    is_down.store(true, SeqCst);
    while calls.load(SeqCst) == 2 {
        server.connection().ok(&["CLIENT", "KILL", "USER", "shop"]);
        tokio::time::sleep(300 * MILLI).await;
    }
    Ok(client.lock("a").await?.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn errors_name_the_provider_rather_than_the_url() {
    let server = Server::start();
    let connect = || Client::connect(server.url());
    let failing = connect().credentials(|| async { Err("no token") });
    let failing = failing.unavailable_after(2 * SECOND).await;
    assert!(
        matches!(&failing, Err(ConnectError::Unavailable(it)) if it.contains("provider failed: no token")),
        "{failing:?}"
    );
    let expired = || async { anyhow::Ok(Credentials::new("sesame").user("shop")) };
    let rejected = connect().credentials(expired).await;
    assert!(
        matches!(&rejected, Err(ConnectError::Refused(it)) if it.contains("expired") && !it.contains("URL")),
        "{rejected:?}"
    );
}

/// The provider cannot run any more when the releases are sent.
#[test]
#[ignore = "needs Redis"]
fn exit_uses_the_latest_credentials() -> Result {
    let server = Server::start();
    add_user(&server, "first", "sesame-first");
    add_user(&server, "second", "sesame-second");
    let first = Credentials::new("sesame-first").user("first");
    let is_rotated = Arc::<AtomicBool>::default();
    let state = is_rotated.clone();
    let provider = move || {
        let credentials = match state.load(SeqCst) {
            false => first.clone().expires_in(2 * SECOND),
            true => Credentials::new("sesame-second").user("second"),
        };
        async move { anyhow::Ok(credentials) }
    };
    Runtime::new()?.block_on(async {
        let connect = Client::connect(server.url()).lease(600 * SECOND);
        let client = connect.credentials(provider).await?;
        let guard = client.lock("a").await?;
        tokio::spawn(guard.run(std::future::pending::<()>()));

        is_rotated.store(true, SeqCst);
        let is_second = || logins(&server).iter().any(|(_, user)| user == "second");
        eventually("the new login", is_second).await;
        server.connection().ok(&["ACL", "DELUSER", "first"]);
        tokio::time::sleep(1100 * MILLI).await; // the provider's result is reused for a second
        anyhow::Ok(())
    })?;
    Runtime::new()?.block_on(async {
        wait_until_no_locks(&Client::connect(server.url()).await?).await;
        Ok(())
    })
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn config_takes_the_password_separately() -> Result {
    let server = Server::start();
    add_user(&server, "shop", PASSWORD);
    let url = format!("redis://shop@127.0.0.1:{}", server.port());
    let json = serde_json::json!({ "url": url, "password": PASSWORD });
    let config: Config = serde_json::from_value(json)?;
    assert!(!format!("{config:?}").contains(PASSWORD));
    let _client = config.connect().await?;
    assert_eq!(logins(&server)[0].1, "shop");
    Ok(())
}

/// Checks that `connect` logs in as `shop`, and shares the locks of database 3.
async fn assert_imported(server: &Server, connect: lockwright::Connect) -> Result {
    let guard = connect.await?.lock("a").await?;
    assert!(logins(server).iter().any(|(_, user)| user == "shop"));
    let other = Client::connect(format!("{}/3", server.url())).await?;
    assert!(other.lock("a").try_lock().await?.is_none());
    Ok(guard.unlock().await?)
}

#[cfg(feature = "fred")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn imports_a_fred_config() -> Result {
    use fred::types::config::{Config, ServerConfig};

    let server = Server::start();
    add_user(&server, "shop", PASSWORD);
    for address in [
        ServerConfig::new_centralized("127.0.0.1", server.port()),
        ServerConfig::new_unix_socket(server.socket()),
    ] {
        let config = Config {
            server: address,
            username: Some("shop".into()),
            password: Some(PASSWORD.into()),
            database: Some(3),
            ..Config::default()
        };
        assert_imported(&server, lockwright::Connect::from_fred(&config)).await?;
    }
    Ok(())
}

#[cfg(feature = "fred")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn imports_the_topology_of_a_fred_config() -> Result {
    use fred::types::config::{Config, ServerConfig};

    let cluster = support::cluster::Cluster::start(3, 0).await;
    let group = support::sentinel::Group::start(1).await;
    let servers = |url: &str| -> Vec<(String, u16)> {
        let hosts = url.split('/').nth(2).unwrap().split(',');
        let parse = |(host, port): (&str, &str)| (host.to_owned(), port.parse().unwrap());
        hosts.flat_map(|it| it.split_once(':')).map(parse).collect()
    };
    let name = group.url().split('/').nth(3).unwrap().to_owned();
    for (url, server) in [
        (
            cluster.url(),
            ServerConfig::new_clustered(servers(&cluster.url())),
        ),
        (
            group.url(),
            ServerConfig::new_sentinel(servers(&group.url()), name),
        ),
    ] {
        let config = Config {
            server,
            ..Config::default()
        };
        let client = lockwright::Connect::from_fred(&config).await?;
        let guard = client.lock("a").await?;
        assert!(Client::connect(url).await?.lock("a").try_lock().await?.is_none());
        guard.unlock().await?;
    }
    Ok(())
}

#[cfg(feature = "redis")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn imports_redis_rs_connection_info() -> Result {
    use ::redis::{IntoConnectionInfo, RedisConnectionInfo};

    let server = Server::start();
    add_user(&server, "shop", PASSWORD);
    for url in [server.url(), server.socket_url()] {
        let settings = RedisConnectionInfo::default().set_db(3);
        let settings = settings.set_username("shop").set_password(PASSWORD);
        let info = url.into_connection_info()?.set_redis_settings(settings);
        assert_imported(&server, lockwright::Connect::from_redis(&info)).await?;
    }
    Ok(())
}
