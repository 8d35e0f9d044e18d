//! Every backend reports a stopped server with the same cause, whatever its driver's wording.

use support::server::ReservedPort;
use support::time::with_timeout;

use crate::backend::BackendOptions;
use crate::url::{BackendKind, Url};

/// Each `HOST` in `url` stands for a loopback port on which nothing listens.
async fn assert_refused(url: &str) {
    let ports = [(); 3].map(|()| ReservedPort::new());
    let url = ports.iter().fold(url.to_owned(), |url, port| {
        url.replacen("HOST", &format!("127.0.0.1:{}", port.number), 1)
    });
    let parsed = Url::parse(&url).unwrap();
    let client_id = "client-0123456789abcdef";
    let options = BackendOptions {
        fails_if_refused: true,
        ..BackendOptions::for_test(&parsed, client_id)
    };
    let kind = BackendKind::from_scheme(&parsed.scheme).unwrap();
    let backend = kind.open(parsed, &options).unwrap().backend;
    // The first requests can fail before the first attempt to connect does.
    let refusal = async {
        while !backend.ping(client_id).await.unwrap_err().is_connection_refused() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    with_timeout(&format!("a refusal from {url}"), refusal).await;
}

#[cfg(feature = "driver")]
#[tokio::test]
async fn redis() {
    for url in [
        "redis://HOST",
        "redis-sentinel://HOST/main",
        "redis-cluster://HOST",
        "redlock://HOST,HOST,HOST",
        "redisson://HOST",
    ] {
        assert_refused(url).await;
    }
}

#[cfg(all(feature = "driver", unix))]
#[tokio::test]
async fn missing_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("redis.sock");
    assert_refused(&format!("redis+unix://{}", path.display())).await;
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn postgres() {
    assert_refused("postgres://user@HOST/app").await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
async fn mysql() {
    assert_refused("mysql://HOST/app").await;
}

#[cfg(all(feature = "postgres", feature = "mysql", unix))]
#[tokio::test]
async fn missing_sql_socket() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    assert_refused(&format!("postgres:///app?host={path}")).await;
    assert_refused(&format!("mysql:///app?socket={path}/socket")).await;
}

#[cfg(feature = "etcd")]
#[tokio::test]
async fn etcd() {
    assert_refused("etcd://HOST").await;
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
async fn zookeeper() {
    assert_refused("zookeeper://HOST").await;
}
