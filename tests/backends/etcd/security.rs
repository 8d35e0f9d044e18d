//! TLS, passwords, tokens and roles.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use client_support::clients::wait_for_waiters;
use lockwright::Client;
use support::proxy::Proxy;
use support::service::Service;
use support::time::{eventually, with_timeout};
use support::tls::CertificateAuthority;
use tokio::sync::watch;

use super::run;
use crate::Result;
use crate::ephemeral::security::{assert_connect_is_refused, assert_refused};
use crate::ephemeral::wait_until_accepted;
use crate::harness::LEASE;

const FAST_HASH: &str = "--bcrypt-cost=4";

/// Creates the user `app`, which may write the namespace `locks` and read the namespace `other`.
fn enable_authentication(server: &Service) -> Result {
    for command in [
        "user add root:root",
        "user add app:sesame",
        "role add app",
        "role grant-permission app --prefix readwrite locks/",
        "role grant-permission app --prefix read other/",
        "user grant-role app app",
        "auth enable",
    ] {
        run(server, &command.split(' ').collect::<Vec<_>>())?;
    }
    Ok(())
}

fn url(port: u16, credentials: &str, namespace: &str) -> String {
    format!("etcd://{credentials}@127.0.0.1:{port}?namespace={namespace}")
}

#[cfg(feature = "tls")]
#[tokio::test]
#[ignore = "needs etcd"]
async fn mutual_tls() -> Result {
    let authority = CertificateAuthority::new();
    let flag = |name, file| format!("--{name}={}", authority.path(file).display());
    let server = Service::etcd_with(&[
        &flag("cert-file", "other.pem"),
        &flag("key-file", "other.key"),
        &flag("trusted-ca-file", "ca.pem"),
        "--client-cert-auth",
    ]);
    crate::ephemeral::security::assert_mutual_tls_works("etcds", server.port(), &authority).await
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn role_limited_to_the_namespace_is_enough() -> Result {
    let server = Service::etcd_with(&[FAST_HASH]);
    let url = |credentials, namespace| url(server.port(), credentials, namespace);
    // Credentials can be deployed before the cluster requires them.
    let client = Client::connect(url("app:sesame", "locks")).await?;
    let guard = client.lock("a").await?;
    enable_authentication(&server)?;

    let other = Client::connect(url("app:sesame", "locks")).await?;
    let next = tokio::spawn(other.lock("a").lock());
    wait_for_waiters(&client, "a", 1).await;
    client.fenced("a").set(guard.token(), "value").await?;
    other.force_release(&other.inspect("*").await?[0]).await?;
    with_timeout("the loss", guard.lost()).await;
    with_timeout("the handoff", next).await??.keep_for(LEASE).await?;
    drop(guard);
    eventually("the tombstone of the missing key", || {
        run(&server, &["--user=root:root", "get", "--prefix", "locks/"])
            .is_ok_and(|keys| keys.contains(":gone"))
    })
    .await;
    #[cfg(feature = "cli")]
    crate::ephemeral::assert_diagnosis(&client, &["may read and write"]).await;

    assert_connect_is_refused(&url("app:sesame2", "locks"), "password").await;
    assert_connect_is_refused(&url("", "locks"), "password").await;
    assert_connect_is_refused(&url("app:sesame", "forbidden"), "readwrite").await;
    let read_only = Client::connect(url("app:sesame", "other")).await?;
    assert_refused(read_only.lock("a").await, "readwrite");
    #[cfg(feature = "cli")]
    crate::ephemeral::assert_diagnosis(&read_only, &["cannot read and write"]).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn hold_survives_a_password_rotation() -> Result {
    let server = Service::etcd_with(&[FAST_HASH]);
    enable_authentication(&server)?;
    let (rotate, password) = watch::channel("sesame");
    let client = Client::connect(url(server.port(), "app", "locks"))
        .password(move || password.borrow().to_string())
        .await?;
    let guard = client.lock("a").await?;

    let new_password = tempfile::NamedTempFile::new()?;
    std::fs::write(&new_password, "rotated\n")?;
    let mut change = super::etcdctl(
        &server,
        &[
            "--user=root:root",
            "user",
            "passwd",
            "app",
            "--interactive=false",
        ],
    );
    assert!(change.stdin(new_password.reopen()?).output()?.status.success());
    assert_refused(client.inspect("a").await, "password");

    rotate.send_replace("rotated");
    wait_until_accepted(&client).await;
    Ok(guard.unlock().await?)
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn expired_token_is_replaced_on_the_same_connection() -> Result {
    let keys = CertificateAuthority::new();
    let jwt = format!(
        "--auth-token=jwt,sign-method=HS256,ttl=2s,priv-key={}",
        keys.path("ca.key").display()
    );
    let server = Service::etcd_with(&[FAST_HASH, &jwt]);
    enable_authentication(&server)?;
    let proxy = Proxy::to(server.port());
    let logins = Arc::new(AtomicUsize::new(0));
    let counter = logins.clone();
    let client = Client::connect(url(proxy.port(), "app", "locks"))
        .password(move || {
            counter.fetch_add(1, SeqCst);
            "sesame".to_owned()
        })
        .await?;
    let guard = client.lock("a").await?;
    eventually("a new token", || logins.load(SeqCst) > 1).await;

    // A change to any role also invalidates a JWT.
    run(&server, &["--user=root:root", "role", "add", "unrelated"])?;
    client.lock("b").await?.unlock().await?;
    guard.unlock().await?;
    assert_eq!(proxy.connections(), 1);
    Ok(())
}
