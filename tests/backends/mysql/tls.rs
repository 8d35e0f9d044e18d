//! `ssl-mode`, the common TLS options and client certificates.

use std::fs;

use lockwright::Client;
use support::mysql::Admin;
use support::service::Service;
use support::tls::CertificateAuthority;

use super::{assert_locks_work, assert_refused, url};
use crate::Result;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn options_are_enforced_and_certificates_rotate() -> Result {
    let mut server = Service::mysql();
    let (authority, other) = (CertificateAuthority::new(), CertificateAuthority::new());
    let path = |name| authority.path(name).display().to_string();
    let (ca, cert, key) = (path("ca.pem"), path("client.pem"), path("client.key"));
    // MariaDB offers no TLS yet, and MySQL has generated a certificate.
    assert_refused(&format!("{}?ca={ca}", server.url()), "TLS").await;

    let mut admin = Admin::connect(&server).await;
    admin
        .execute(
            "CREATE USER encrypted IDENTIFIED BY 'rose' REQUIRE SSL;
        CREATE USER mutual IDENTIFIED BY 'rose' REQUIRE X509;
        GRANT ALL ON app.* TO encrypted, mutual",
        )
        .await;
    let settings = format!(
        "ssl_ca={ca}\nssl_cert={}\nssl_key={}",
        path("server.pem"),
        path("server.key")
    );
    admin.write_configuration(&settings).await;
    server.restart();

    let encrypted = url(&server, "encrypted:rose", "app");
    for options in [
        "",
        "ssl-mode=REQUIRED",
        "skip_verify=true",
        &format!("ca={ca}&tls_name=localhost"),
        &format!("ssl-mode=VERIFY_CA&ssl-ca={ca}"),
        &format!("sslMode=VERIFY_IDENTITY&ssl_ca={ca}&charset=utf8mb4"),
    ] {
        assert_locks_work(&format!("{encrypted}?{options}")).await?;
    }
    for options in [
        "ssl-mode=VERIFY_IDENTITY",
        "sslaccept=strict",
        &format!("ssl-mode=REQUIRED&ca={}", other.path("ca.pem").display()),
        &format!("ssl-mode=PREFERRED&ca={ca}&tls_name=db.internal"),
    ] {
        assert_refused(
            &format!("{encrypted}?{options}"),
            "invalid peer certificate",
        )
        .await;
    }
    assert_refused(&format!("{encrypted}?ssl-mode=DISABLED"), "Access denied").await;
    for options in [
        "ssl-mode=maybe",
        "ssl-mode=VERIFY_CA&skip_verify=true",
        &format!("ssl=false&ca={ca}"),
    ] {
        let result = Client::connect(format!("{encrypted}?{options}")).await;
        assert!(
            result.is_err_and(|error| error.to_string().contains("`ssl-mode`")),
            "{options}"
        );
    }

    let mutual = format!("{}?ca={ca}", url(&server, "mutual:rose", "app"));
    assert_refused(&mutual, "Access denied").await;
    let client = Client::connect(format!("{mutual}&cert={cert}&key={key}")).await?;
    let guard = client.lock("a").await?;
    for name in [
        "ca.pem",
        "server.pem",
        "server.key",
        "client.pem",
        "client.key",
    ] {
        fs::copy(other.path(name), path(name))?;
    }
    server.restart();
    assert_eq!(client.inspect("a").await?.len(), 1);
    guard.unlock().await?;

    // The server offers TLS, so a failed handshake must not lead to a plaintext connection.
    let no_common_cipher = "tls_version=TLSv1.2\nssl_cipher=ECDHE-ECDSA-AES128-CCM";
    let mut admin = Admin::connect(&server).await;
    admin.write_configuration(&format!("{settings}\n{no_common_cipher}")).await;
    server.restart();
    assert_refused(&server.url(), "TLS handshake failed").await;
    assert_locks_work(&format!("{}?ssl-mode=DISABLED", server.url())).await
}
