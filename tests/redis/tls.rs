//! The certificates that managed services present.

use lockwright::{Client, ConnectError};

use crate::Result;
use crate::harness::command;
use crate::support::logs;
use crate::support::server::{Server, free_port};
use crate::support::tls::{CertificateAuthority, server_arguments};

struct TlsServer {
    server: Server,
    authority: CertificateAuthority,
    port: u16,
}

impl TlsServer {
    /// Starts a server whose certificate is valid only for `host`.
    fn start(host: &str, settings: &str) -> Self {
        let authority = CertificateAuthority::new();
        authority.sign("leaf", &format!("subjectAltName=DNS:{host}"));
        // A cluster node also listens 10,000 ports higher.
        let port = std::iter::repeat_with(free_port)
            .find(|port| *port < 55_000)
            .expect("a port");
        let arguments = server_arguments(&authority, port, "leaf");
        let mut arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        arguments.extend(["--tls-auth-clients", "no"]);
        arguments.extend(settings.split_whitespace());
        Self {
            server: Server::start_with(&arguments),
            authority,
            port,
        }
    }

    fn url(&self, scheme_and_host: &str, ca: &str) -> String {
        format!(
            "{scheme_and_host}:{}?ca={}",
            self.port,
            self.authority.path(ca).display()
        )
    }
}

async fn assert_untrusted(url: String) {
    let refusal = Client::connect(url).await;
    assert!(
        matches!(&refusal, Err(ConnectError::Refused(message)) if message.contains("InvalidCertificate")),
        "{refusal:?}"
    );
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn server_certificate_can_be_pinned_without_its_issuer() -> Result {
    let tls = TlsServer::start("localhost", "");
    Client::connect(tls.url("rediss://localhost", "leaf.pem")).await?;
    assert_untrusted(tls.url("rediss://localhost", "server.pem")).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn announced_ip_addresses_are_verified_against_the_url_host() -> Result {
    let tls = TlsServer::start(
        "localhost",
        "--cluster-enabled yes --tls-cluster yes --cluster-announce-ip 127.0.0.1",
    );
    let slots: Vec<_> = (0..16384).map(|slot| slot.to_string()).collect();
    command(
        &tls.server,
        &format!("CLUSTER ADDSLOTS {}", slots.join(" ")),
    );
    let client = Client::connect(tls.url("rediss-cluster://localhost", "ca.pem")).await?;
    client.lock("a").await?.unlock().await?;
    assert_untrusted(tls.url("rediss-cluster://127.0.0.1", "ca.pem")).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn verification_can_be_disabled_with_a_warning() -> Result {
    let tls = TlsServer::start("redis.internal", "");
    let url = |options| format!("rediss://127.0.0.1:{}?{options}", tls.port);
    for options in ["", "skip_verify=false", "ssl_cert_reqs=required"] {
        assert_untrusted(url(options)).await;
    }
    for options in ["skip_verify=true", "ssl_cert_reqs=none"] {
        let _collecting = logs::collect();
        Client::connect(url(options)).await?;
        assert!(
            logs::thread_lines()
                .iter()
                .any(|line| line.contains("verification is disabled"))
        );
    }
    for url in [
        url("skip_verify=maybe"),
        url("skip_verify=true&ssl_cert_reqs=required"),
        tls.url("rediss://127.0.0.1", "ca.pem") + "&skip_verify=true",
    ] {
        assert!(matches!(
            Client::connect(url).await,
            Err(ConnectError::Invalid(_))
        ));
    }
    Ok(())
}
