//! A rejected password that ends with a newline is reported as such.

use support::time::TEST_TIMEOUT;

use crate::{Client, ConnectError};

/// `url` has a user, and a server that rejects the password.
#[allow(dead_code, reason = "ZooKeeper accepts any password")]
async fn assert_newline_is_named(url: &str) {
    for (password, is_named) in [("sesame%0A", true), ("sesame-2", false)] {
        let connect = Client::connect(format!("{url}?password={password}"));
        let Err(ConnectError::Refused(message)) = connect.unavailable_after(TEST_TIMEOUT).await
        else {
            panic!("{url} should be refused");
        };
        assert_eq!(message.contains("newline"), is_named, "{message}");
        assert!(!message.contains("sesame"), "{message}");
    }
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn redis() {
    let server = support::server::Server::start_with(&["--requirepass", "sesame"]);
    let url = server.url();
    assert_newline_is_named(&url).await;
    let from_file = Client::connect(&url).password(|| "sesame\r\n".into()).await;
    assert!(from_file.unwrap_err().to_string().contains("newline"));

    let python = format!("{url}/0?password=sesame&socket_timeout=15&decode_responses=True");
    let client = Client::connect(python).unavailable_after(TEST_TIMEOUT).await.unwrap();
    client.lock("a").await.unwrap().unlock().await.unwrap();
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres() {
    let server = support::service::Service::postgres();
    assert_newline_is_named(&format!(
        "postgres://app@127.0.0.1:{}/postgres",
        server.port()
    ))
    .await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn mysql() {
    let server = support::service::Service::mysql();
    assert_newline_is_named(&server.url()).await;
}
