//! The server blocks a host after `max_connect_errors` abandoned handshakes.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use anyhow::ensure;
use lockwright::Client;
use support::mysql::Admin;
use support::proxy::Proxy;
use support::service::Service;
use support::time::eventually;
use support::tls::CertificateAuthority;
use tokio::io::copy;

use super::{assert_locks_work, assert_refused};
use crate::{Result, relay};

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn stale_password_abandons_one_handshake() -> Result {
    let server = Service::mysql();
    let mut admin = Admin::connect(&server).await;
    admin
        .execute("CREATE USER app IDENTIFIED BY 'old'; GRANT ALL ON app.* TO app")
        .await;
    let abandoned = Arc::new(AtomicUsize::new(0));
    let count = abandoned.clone();
    let port = relay::start(server.port(), move |mut client, mut server| {
        let count = count.clone();
        async move {
            let ((mut requests, mut to_client), (mut replies, mut to_server)) =
                (client.split(), server.split());
            tokio::select! {
                sent = copy(&mut requests, &mut to_server) => {
                    count.fetch_add((sent? == 0).into(), SeqCst);
                }
                _ = copy(&mut replies, &mut to_client) => {}
            }
            Ok(())
        }
    })
    .await?;

    let (attempts, is_rotated) = (Arc::new(AtomicUsize::new(0)), Arc::<AtomicBool>::default());
    let (count, has_new_password) = (attempts.clone(), is_rotated.clone());
    let client = Client::connect(format!("mysql://app@127.0.0.1:{port}/app"))
        .password(move || {
            count.fetch_add(1, SeqCst);
            ["old", "new"][usize::from(has_new_password.load(SeqCst))].to_owned()
        })
        .await?;
    let guard = client.lock("a").await?;
    abandoned.store(0, SeqCst);
    let session: u64 = admin
        .get("SELECT MAX(id) FROM information_schema.processlist WHERE user = 'app'")
        .await;
    admin
        .execute(&format!(
            "ALTER USER app IDENTIFIED BY 'new'; KILL {session}"
        ))
        .await;
    eventually("failed logins", || attempts.load(SeqCst) > 8).await;
    is_rotated.store(true, SeqCst);
    assert!(client.lock("a").is_locked().await?);
    assert!(abandoned.load(SeqCst) <= 1, "{abandoned:?}");
    Ok(guard.unlock().await?)
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn version_1_certificate_names_the_remedy_and_is_rarely_retried() -> Result {
    let mut server = Service::mysql();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).await?;
    let _guard = client.lock("a").await?;

    let authority = CertificateAuthority::new();
    issue_version_1_certificate(&authority)?;
    let path = |name| authority.path(name).display().to_string();
    let settings = format!(
        "ssl_cert={}\nssl_key={}",
        path("v1.pem"),
        path("server.key")
    );
    let mut admin = Admin::connect(&server).await;
    admin.write_configuration(&settings).await;
    server.restart();
    let before = proxy.connections();
    tokio::time::sleep(Duration::from_secs(6)).await;
    let attempts = proxy.connections() - before;
    assert!(attempts <= 6, "{attempts} handshakes");

    for options in ["", "?skip_verify=true"] {
        assert_refused(&(server.url() + options), "X.509 version 3").await;
    }
    assert_locks_work(&(server.url() + "?ssl-mode=DISABLED")).await
}

/// Writes `v1.pem` for the key `server.key`. OpenSSL 3.2 and later need the first command.
fn issue_version_1_certificate(authority: &CertificateAuthority) -> Result {
    let succeeds = |arguments: &&str| {
        let mut openssl = Command::new("openssl");
        openssl.args(arguments.split(' ')).args(["-out", "v1.pem"]);
        let output = openssl.current_dir(authority.path("")).output();
        output.is_ok_and(|output| output.status.success())
    };
    let commands = [
        "req -x509v1 -config /dev/null -key server.key -subj /CN=server",
        "x509 -req -in server.csr -signkey server.key",
    ];
    ensure!(commands.iter().any(succeeds), "openssl failed");
    Ok(())
}
