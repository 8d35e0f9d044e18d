//! Triggers each public error, and compares its message with `errors/messages.txt`.
#![cfg(all(
    feature = "tls",
    feature = "postgres",
    feature = "etcd",
    feature = "zookeeper"
))]

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use lockwright::{Client, ConnectError, LockError, Owner};
use support::sentinel::Sentinel;
use support::server::{Server, free_port};
use support::service::Service;
use support::time::TEST_TIMEOUT;
use support::tls::{CertificateAuthority, server_arguments};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the lines of a variant's section in the fixture.
fn documented(variant: &str) -> BTreeSet<String> {
    let fixture = include_str!("errors/messages.txt");
    let (_, section) = fixture.split_once(&format!("[{variant}]\n")).unwrap();
    section.lines().take_while(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Returns the message with each address replaced by `SERVER`.
fn normalize(error: impl ToString) -> String {
    // Redis 7.2 and later name the user in permission errors.
    let message = error.to_string().replace("User worker", "this user");
    let parts: Vec<_> = message
        .split("127.0.0.1:")
        .map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()))
        .collect();
    parts.join("SERVER")
}

#[track_caller]
fn assert_documented<E: ToString>(variant: &str, errors: impl IntoIterator<Item = E>) {
    let actual: BTreeSet<_> = errors.into_iter().map(normalize).collect();
    let expected = documented(variant);
    assert!(
        actual == expected,
        "not documented: {:#?}\nnot triggered: {:#?}",
        &actual - &expected,
        &expected - &actual
    );
}

fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// For an error that ends the attempt at once, however slow the machine is.
async fn connect_error(url: String) -> ConnectError {
    connect_error_within(TEST_TIMEOUT, url).await
}

async fn connect_error_within(limit: Duration, url: String) -> ConnectError {
    Client::connect(&url).unavailable_after(limit).await.expect_err(&url)
}

/// `sesame` stands for a misplaced password, which no message may repeat.
#[tokio::test]
async fn invalid_url_or_option() {
    let host = loopback(free_port());
    let long_name = format!("redis://HOST?name={}", "x".repeat(65));
    let mut errors = Vec::new();
    for url in [
        "sesame:6379",
        "sesame://HOST",
        "'redis://:sesame@HOST",
        "sesame=redis://HOST",
        "redis://HOST?ca=sesame",
        "redis://HOST?ssl=sesame",
        "redis://HOST?protocol=sesame",
        "redis-sentinel://HOST/main#sesame",
        "redis://:a/sesame@HOST",
        "redis://HOST # sesame",
        "rediss://:sesame@HOST/#insecure",
        "redis://HOST?sesame",
        "redis://HOST?leese=sesame",
        "redis://HOST?lease=1&lease=sesame",
        &format!("redis://{}", "x".repeat(70_000)),
        "redis://HOST?lease=sesame",
        "redis://HOST?sesame=1s",
        "redis://:sesame%ff@HOST",
        "redis://HOST?lease=1ms",
        "redis://HOST?namespace=open%20sesame",
        "redis://HOST?name=open%20sesame",
        "redis://HOST?replicas=sesame",
        "redis://HOST?token_scale=sesame",
        "redis://sesame@HOST",
        "redis://HOST/sesame",
        "redis://127.0.0.1:sesame",
        "redis://HOST,HOST",
        "redis+unix://HOST",
        "redis-cluster://HOST/1",
        "redis-sentinel://HOST",
        &format!("redlock://HOST,{}", loopback(free_port())),
        "redlock://HOST,HOST,HOST",
        "rediss://HOST?tls_name=open%20sesame",
        "rediss://HOST?cert=sesame",
        "rediss://HOST?skip_verify=sesame",
        "rediss://HOST?ssl_cert_reqs=sesame",
        "rediss://HOST?skip_verify=true&ca=sesame",
        "redis://HOST?polling=sesame",
        "rediss://HOST?ca=/dev/null",
        "memory://name/sesame",
        "postgres://HOST",
        "postgres://HOST/d?replicas=1",
        "postgres://HOST/d?sesame=1",
        "postgres://HOST/d?sslmode=sesame",
        "postgres://HOST/d?channel_binding=sesame",
        "postgres://HOST/d?target_session_attrs=sesame",
        "postgres://HOST/d?connect_timeout=sesame",
        "postgres://HOST/d?sslmode=disable&ssl=true",
        "postgres://HOST/d?sslmode=verify-full&skip_verify=true",
        "postgres://HOST/d?sslmode=verify-ca",
        "postgres://HOST/d?sslcert=sesame",
        "postgres://HOST/d?sslrootcert=/dev/null",
        "etcd://:sesame@HOST",
        "etcd://open|sesame",
        "etcd://HOST/sesame",
        "etcd://HOST?polling=sesame",
        "zookeeper://HOST?replicas=1",
        "zookeeper://HOST?acl=sesame",
        "zookeeper://HOST?jute_maxbuffer=sesame",
        &long_name,
    ] {
        errors.push(connect_error(url.replace("HOST", &host)).await);
    }

    tokio::time::pause();
    errors.push(connect_error(format!("redis://{host}")).await);
    let without_runtime =
        std::thread::spawn(|| futures_executor::block_on(connect_error("memory://".to_owned())));
    errors.push(without_runtime.join().unwrap());

    for error in &errors {
        assert!(matches!(error, ConnectError::Invalid(_)), "{error:?}");
        assert!(!error.to_string().contains("sesame"), "{error}");
    }
    assert_documented("ConnectError::Invalid", errors);
}

/// Starts a server that replies to everything with an HTTP error, and returns its port.
fn start_http_server() -> Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream
                .read(&mut [0; 1000])
                .and_then(|_| stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n"));
        }
    });
    Ok(port)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn unavailable_at_connect() -> Result<()> {
    let closed = || loopback(free_port());
    let plaintext = Server::start();
    let empty_cluster = Server::start_with(&["--cluster-enabled", "yes"]);
    let urls = [
        format!("redis://{}", loopback(start_http_server()?)),
        format!("redis://{}", closed()),
        format!("redis-sentinel://{}/main", closed()),
        format!("redis-cluster://{}", loopback(empty_cluster.port())),
        format!("redlock://{},{},{}", closed(), closed(), closed()),
        format!("postgres://{}/d", closed()),
        format!("etcd://{}", closed()),
        format!("zookeeper://{}", closed()),
    ];
    let paused = Server::start();
    paused.signal("STOP");
    // Long enough for the first connection attempt to fail, or to time out.
    let after_an_attempt = |url| connect_error_within(10 * SECOND, url);

    let (mut errors, timed_out, pending) = tokio::join!(
        join_all(urls.map(after_an_attempt)),
        after_an_attempt(paused.url()),
        connect_error_within(SECOND, format!("rediss://{}", loopback(plaintext.port()))),
    );
    errors.extend([timed_out, pending]);
    for error in &errors {
        assert!(matches!(error, ConnectError::Unavailable(_)), "{error:?}");
    }
    assert_documented("ConnectError::Unavailable", errors);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis, and the servers of the enabled features"]
async fn refused_at_connect() {
    let primary = Server::start();
    let address = loopback(primary.port());
    primary.connection().ok(&[
        "ACL", "SETUSER", "worker", "on", ">rose", "~*", "&*", "+@all", "-evalsha",
    ]);
    let replica = Server::start();
    replica
        .connection()
        .ok(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    let sentinel = Sentinel::start(&format!("127.0.0.1 {}", primary.port()), "");
    let locked_sentinel = Sentinel::start(
        &format!("127.0.0.1 {}", primary.port()),
        "requirepass sesame",
    );
    let with_password = Server::start_with(&["--requirepass", "sesame"]);
    let without_hello = Server::start_with(&["--rename-command", "HELLO", ""]);
    let cluster_node = Server::start_with(&["--cluster-enabled", "yes"]);
    let postgres = Service::postgres();

    let ca = CertificateAuthority::new();
    let tls_port = free_port();
    let arguments = server_arguments(&ca, tls_port, "server");
    let _tls_server = Server::start_with(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    let tls_url = format!("rediss://{}", loopback(tls_port));

    let urls = [
        with_password.url(),
        format!("redis://:wrong@{}", loopback(with_password.port())),
        format!("redis://worker:rose@{address}"),
        replica.url(),
        without_hello.url(),
        cluster_node.url(),
        format!("redis-cluster://{address}"),
        format!("redis://{}", loopback(sentinel.port())),
        format!("redis-sentinel://{}/other", loopback(sentinel.port())),
        format!("redis-sentinel://{address}/main"),
        format!("redis-sentinel://{}/main", loopback(locked_sentinel.port())),
        format!("{tls_url}?ca={}", ca.path("ca.pem").display()),
        tls_url,
        format!("postgres://app@{}/postgres", loopback(postgres.port())),
        postgres.url() + "?sslmode=require",
    ];
    let mut errors = join_all(urls.map(connect_error)).await;
    let retaining = Client::connect(format!("redisson://{address}")).keep_free();
    errors.push(retaining.await.unwrap_err());

    for error in &errors {
        assert!(matches!(error, ConnectError::Refused(_)), "{error:?}");
    }
    assert_documented("ConnectError::Refused", errors);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_request() -> Result<()> {
    let errors = [
        redis_refusals().await?,
        redlock_refusals().await?,
        redisson_refusals().await?,
        zookeeper_refusals().await?,
    ]
    .concat();
    for error in &errors {
        assert!(matches!(error, LockError::Refused(_)), "{error:?}");
    }
    assert_documented("LockError::Refused", errors);
    Ok(())
}

async fn redis_refusals() -> Result<Vec<LockError>> {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let other = Client::connect(server.url()).await?;
    let _permit = other.semaphore("a", 2).await?;

    let mut errors = vec![
        client.lock_all(Vec::<String>::new()).await.unwrap_err(),
        client.lock("").await.unwrap_err(),
        client.semaphore("b", 0).await.unwrap_err(),
        client.semaphore("b", 2).weight(3).await.unwrap_err(),
        client.lock("b").weight(2).await.unwrap_err(),
        client.semaphore("a", 3).await.unwrap_err(),
        client.lock("b").await?.fence().unwrap_err(),
        client.lock("b").lease(Duration::ZERO).await.unwrap_err(),
        client.lock("e").await?.downgrade().await.unwrap_err(),
        client.cache::<()>("b", 0).get("k", async { Ok(()) }).await.unwrap_err(),
    ];
    server.connection().ok(&["SET", "lockwright:{d}", "text"]);
    errors.push(client.lock("d").await.unwrap_err());
    server.connection().ok(&["CONFIG", "SET", "maxmemory", "1"]);
    errors.push(client.lock("c").await.unwrap_err());
    Ok(errors)
}

async fn redlock_refusals() -> Result<Vec<LockError>> {
    let servers = [(); 3].map(|()| Server::start());
    let hosts = servers.each_ref().map(|server| loopback(server.port()));
    let client = Client::connect(format!("redlock://{}?lease=1s", hosts.join(","))).await?;
    Ok(vec![
        client.semaphore("a", 2).await.unwrap_err(),
        client.fenced("a").peek().await.unwrap_err(),
    ])
}

async fn redisson_refusals() -> Result<Vec<LockError>> {
    let server = Server::start();
    let client = Client::connect(format!("redisson://{}", loopback(server.port()))).await?;
    let owner = Owner::new();
    let other = Client::connect(format!("redisson://{}", loopback(server.port()))).await?;
    let _guard = owner.scope(other.lock("a")).await?;
    let load = async { Ok::<_, LockError>(7) };
    Ok(vec![
        client.semaphore("b", 2).await.unwrap_err(),
        client.fenced("b").peek().await.unwrap_err(),
        client.rw_lock("b").cached().get(load).await.unwrap_err(),
        owner.scope(client.rw_lock("a").read()).await.unwrap_err(),
    ])
}

async fn zookeeper_refusals() -> Result<Vec<LockError>> {
    let server = Service::zookeeper();
    let client = Client::connect(server.url()).await?;
    let owner = Owner::new();
    let guard = owner.scope(client.lock("a")).await?;
    let other = Client::connect(server.url()).await?;
    support::service::zookeeper_shell(server.port(), &["create /a%value theirs"]);
    Ok(vec![
        client.fenced("a").peek().await.unwrap_err(),
        owner.scope(other.lock("a")).await.unwrap_err(),
        client.lock("b").lease(SECOND).await.unwrap_err(),
        client.rw_lock("b").write().await?.downgrade().await.unwrap_err(),
        guard.keep_for(SECOND).await.unwrap_err(),
    ])
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn upgrade_deadlock() -> Result<()> {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let other = Client::connect(server.url()).await?;
    let owner = Owner::new();
    let _own_read = owner.scope(client.rw_lock("a").read()).await?;
    let _other_read = other.rw_lock("a").read().await?;

    let error = owner.scope(client.lock("a")).await.unwrap_err();
    assert_eq!(error, LockError::Deadlock);
    assert_documented("LockError::Deadlock", [error]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_lock() -> Result<()> {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let stale_token = client.lock("a").await?.token();
    let guard = client.lock("a").await?;
    let stock = client.fenced("a");
    stock.set(guard.token(), "11").await?;

    let error = stock.set(stale_token, "12").await.unwrap_err();
    assert_eq!(error, LockError::Lost);
    server.connection().ok(&["DEL", "lockwright:{a}"]);
    assert_eq!(guard.unlock().await, Err(LockError::Lost));
    assert_documented("LockError::Lost", [error.to_string()]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unavailable_during_a_request() -> Result<()> {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let replicated = Client::connect(server.url()).replicas(1).await?;

    let no_replicas = replicated.lock("a").try_lock().await.unwrap_err();
    server.signal("STOP");
    let no_reply = client.lock("a").try_lock().await.unwrap_err();
    let known = client.lock("a").fail_fast().await.unwrap_err();
    // Which limit a paused server reaches first depends on timing.
    let messages = documented("LockError::Unavailable");
    for error in [no_replicas, no_reply, known] {
        assert!(matches!(error, LockError::Unavailable(_)), "{error:?}");
        assert!(messages.contains(&normalize(&error)), "{error}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn closed_client() -> Result<()> {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    client.close().await;

    let error = client.lock("a").await.unwrap_err();
    assert_eq!(error, LockError::Closed);
    assert_documented("LockError::Closed", [error]);
    Ok(())
}
