//! A URL that an error suggests keeps the key format and TLS of the URL that failed.

use lockwright::Client;
use support::sentinel::Sentinel;
use support::server::Server;

/// Asserts that the error contains `expected`, and that each URL in it starts with `family`.
async fn assert_advice(url: &str, family: &str, expected: &str) {
    let message = Client::connect(url).await.expect_err(url).to_string();
    assert!(message.contains(expected), "{url}: {message}");
    for (scheme, _) in message.split(' ').filter_map(|word| word.split_once("://")) {
        assert_eq!(
            scheme.split(['-', '+']).next(),
            Some(family),
            "{url}: {message}"
        );
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn advice_keeps_the_redisson_format() {
    let primary = Server::start();
    let sentinel = Sentinel::start(&format!("127.0.0.1 {}", primary.port()), "");
    let protected = Server::start_with(&["--requirepass", "sesame"]);
    let cluster_node = Server::start_with(&["--cluster-enabled", "yes"]);
    for (url, port, expected) in [
        ("redisson://HOST", protected.port(), "user:password@"),
        ("redisson://user@HOST", protected.port(), "user:password@"),
        ("redisson://HOST", sentinel.port(), "redisson-sentinel://"),
        (
            "redisson://HOST",
            cluster_node.port(),
            "redisson-cluster://",
        ),
        (
            "redisson://HOST,HOST",
            primary.port(),
            "redisson-sentinel://",
        ),
        ("redisson-cluster://HOST", primary.port(), "redisson://"),
        ("redisson-cluster://HOST/1", primary.port(), "a database"),
        ("redisson-sentinel://HOST", primary.port(), "/group"),
        (
            "redisson-sentinel://HOST/main",
            primary.port(),
            "redisson://",
        ),
    ] {
        let url = url.replace("HOST", &format!("127.0.0.1:{port}"));
        assert_advice(&url, "redisson", expected).await;
    }
}

#[cfg(feature = "tls")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn advice_keeps_tls() {
    use support::server::ReservedPort;
    use support::tls::{CertificateAuthority, server_arguments};

    let authority = CertificateAuthority::new();
    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"]
        .map(|name| authority.path(name).display().to_string());
    for (url, cluster_enabled, family, expected) in [
        ("rediss://HOST", "yes", "rediss", "rediss-cluster://"),
        ("rediss://HOST,HOST", "no", "rediss", "rediss-sentinel://"),
        ("rediss-cluster://HOST", "no", "rediss", "rediss://"),
        (
            "rediss-cluster://HOST/1",
            "no",
            "rediss",
            "rediss-cluster://",
        ),
        ("rediss-sentinel://HOST/main", "no", "rediss", "rediss://"),
        (
            "redissons-cluster://HOST",
            "no",
            "redissons",
            "redissons://",
        ),
        ("redlocks://HOST", "no", "redlocks", "redlocks://"),
    ] {
        let port = ReservedPort::for_cluster_node().number;
        let tls_arguments = server_arguments(&authority, port, "server");
        let mut arguments = vec!["--cluster-enabled", cluster_enabled];
        arguments.extend(tls_arguments.iter().map(String::as_str));
        let _server = Server::start_with(&arguments);
        let url = url.replace("HOST", &format!("127.0.0.1:{port}"));
        assert_advice(
            &format!("{url}?ca={ca}&cert={cert}&key={key}"),
            family,
            expected,
        )
        .await;
    }
}
