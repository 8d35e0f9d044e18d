//! The certificates that managed services present.

use client_support::clients::wait_for_waiters;
use lockwright::{Client, ConnectError};
use support::logs;
use support::server::{ReservedPort, Server};
use support::tls::{CertificateAuthority, server_arguments};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use crate::Result;
use crate::harness::command;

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
        let port = ReservedPort::for_cluster_node().number;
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

    /// Returns an application's configuration that trusts the server's issuer.
    fn rustls_config(&self) -> Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(
            self.authority.path("ca.pem"),
        )?)?;
        #[allow(deprecated, reason = "the `tls` feature selects ring")]
        let provider = crypto::ring::default_provider();
        Ok(ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth())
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
    for scheme in ["rediss-cluster", "redissons-cluster"] {
        let url = |host| tls.url(&format!("{scheme}://{host}"), "ca.pem");
        let client = Client::connect(url("localhost")).await?;
        let guard = client.fair_lock("a").await?;
        // In Redisson's format, a waiter opens a second connection.
        let next = tokio::spawn(client.fair_lock("a").lock());
        wait_for_waiters(&client, "a", 1).await;
        guard.unlock().await?;
        next.await??.unlock().await?;
        assert_untrusted(url("127.0.0.1")).await;

        let config = tls.rustls_config()?;
        let url = |host| format!("{scheme}://{host}:{}", tls.port);
        let connect = |host| Client::connect(url(host)).tls_config(config.clone());
        connect("localhost").await?.lock("b").await?.unlock().await?;
        assert!(matches!(
            connect("127.0.0.1").await,
            Err(ConnectError::Refused(_))
        ));
    }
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

#[tokio::test]
#[ignore = "needs Redis"]
async fn applications_rustls_config_replaces_the_url_options() -> Result {
    let tls = TlsServer::start("localhost", "");
    let config = tls.rustls_config()?;
    let connect = |url: String| Client::connect(url).tls_config(config.clone());

    let url = format!("rediss://localhost:{}", tls.port);
    assert_untrusted(url.clone()).await;
    connect(url).await?.lock("a").await?.unlock().await?;
    let wrong_name = connect(format!("rediss://127.0.0.1:{}", tls.port)).await;
    assert!(matches!(wrong_name, Err(ConnectError::Refused(_))));
    for url in [tls.server.url(), tls.url("rediss://localhost", "ca.pem")] {
        let error = connect(url).await.expect_err("the settings conflict");
        assert!(error.to_string().contains("`tls_config`"), "{error}");
    }

    #[cfg(feature = "fred")]
    {
        use fred::types::config::{Config, ServerConfig, TlsConnector};
        let fred = Config {
            server: ServerConfig::new_centralized("localhost", tls.port),
            tls: Some(TlsConnector::from(config.clone()).into()),
            ..Config::default()
        };
        lockwright::Connect::from_fred(&fred).await?;
    }
    Ok(())
}
