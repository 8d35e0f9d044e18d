//! Certificate verification, mutual TLS and certificate rotation.

use support::server::{Server, free_port};
use support::tls::{CertificateAuthority, server_arguments};

use super::connecting::assert_stopped_server_behind_a_proxy_is_blamed;
use super::harness::{TestClient, assert_lock_lifecycle, permanent_error, retry};

struct TlsServer {
    server: Server,
    ca: CertificateAuthority,
    port: u16,
}

impl TlsServer {
    fn start(certificate: &str) -> Self {
        let ca = CertificateAuthority::new();
        let port = free_port();
        let arguments = server_arguments(&ca, port, certificate);
        let server = Server::start_with(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
        Self { server, ca, port }
    }

    fn bare_url(&self) -> String {
        format!("rediss://127.0.0.1:{}?", self.port)
    }

    fn url_without_ca(&self) -> String {
        format!(
            "{}cert={}&key={}",
            self.bare_url(),
            self.ca.path("client.pem").display(),
            self.ca.path("client.key").display()
        )
    }

    fn url(&self) -> String {
        trusting(self.url_without_ca(), &self.ca)
    }
}

fn trusting(url: String, ca: &CertificateAuthority) -> String {
    format!("{url}&ca={}", ca.path("ca.pem").display())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn connects_by_ip_address_and_by_host_name() {
    let tls = TlsServer::start("server");
    assert_lock_lifecycle(&tls.url()).await;
    assert_lock_lifecycle(&tls.url().replace("127.0.0.1", "localhost")).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_untrusted_server_and_missing_client_certificate() {
    let tls = TlsServer::start("server");
    let other_ca = CertificateAuthority::new();
    for (url, cause) in [
        (tls.url_without_ca(), "InvalidCertificate(UnknownIssuer)"),
        (
            trusting(tls.url_without_ca(), &other_ca),
            "InvalidCertificate(BadSignature)",
        ),
        (
            trusting(tls.bare_url(), &tls.ca),
            "AlertReceived(CertificateRequired)",
        ),
    ] {
        let message = permanent_error(&url).await;
        let expected = format!(
            "127.0.0.1:{}: TLS: {cause} (check the URL options ca",
            tls.port
        );
        assert!(message.starts_with(&expected), "{message}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn tls_name_overrides_the_host() {
    let tls = TlsServer::start("other");
    let message = permanent_error(&tls.url()).await;
    assert!(message.contains("NotValidForName"), "{message}");
    assert_lock_lifecycle(&(tls.url() + "&tls_name=redis.internal")).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn accepts_a_self_signed_certificate_only_if_pinned() {
    let tls = TlsServer::start("ca");
    assert_lock_lifecycle(&tls.url()).await;

    let other_ca = CertificateAuthority::new();
    let message = permanent_error(&trusting(tls.url_without_ca(), &other_ca)).await;
    let expected = "TLS: InvalidCertificate(Other(OtherError(CaUsedAsEndEntity)))";
    assert!(message.contains(expected), "{message}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reconnects_with_rotated_certificates() {
    let mut tls = TlsServer::start("server");
    let client = TestClient::open(&tls.url(), "a");
    assert_eq!(retry(|| client.backend.inspect("x")).await, Ok(Vec::new()));

    let new_ca = CertificateAuthority::new();
    for file in [
        "ca.pem",
        "server.pem",
        "server.key",
        "client.pem",
        "client.key",
    ] {
        std::fs::copy(new_ca.path(file), tls.ca.path(file)).unwrap();
    }
    tls.server.restart();
    assert_eq!(retry(|| client.backend.inspect("x")).await, Ok(Vec::new()));
}

#[tokio::test]
async fn stopped_server_behind_a_proxy_is_blamed() {
    assert_stopped_server_behind_a_proxy_is_blamed("rediss", "skip_verify=true").await;
}
