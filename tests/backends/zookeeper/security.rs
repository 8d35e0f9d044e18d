//! TLS, digest authentication and ACLs.

use lockwright::Client;
use support::service::{Service, zookeeper_shell};
use tokio::sync::watch;

use crate::Result;
use crate::ephemeral::security::{assert_connect_is_refused, assert_refused};
use crate::ephemeral::wait_until_accepted;

#[cfg(feature = "tls")]
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn mutual_tls() -> Result {
    let authority = support::tls::CertificateAuthority::new();
    let key_store = authority.path("store.pem");
    std::fs::write(
        &key_store,
        authority.text("other.key") + &authority.text("other.pem"),
    )?;
    let port = support::server::free_port();
    let server = Service::zookeeper_with(&format!(
        "secureClientPortAddress=127.0.0.1\nsecureClientPort={port}\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.location={}\nssl.trustStore.location={}\n",
        key_store.display(),
        authority.path("ca.pem").display(),
    ));
    crate::ephemeral::security::assert_mutual_tls_works("zookeepers", port, &authority).await?;

    // The certificate's subject is the client's identity in ACLs.
    let files = authority.path("client").display().to_string();
    let client = Client::connect(format!(
        "zookeepers://127.0.0.1:{port}/private?skip_verify=true&cert={files}.pem&key={files}.key&acl=creator"
    ))
    .await?;
    let _guard = client.lock("a").await?;
    assert_connect_is_refused(&format!("{}/private", server.url()), "ACL").await;
    #[cfg(feature = "cli")]
    crate::ephemeral::assert_diagnosis(&client, &["is supported"]).await;
    let anonymous = Client::connect(format!("{}?acl=creator", server.url())).await?;
    assert_refused(anonymous.lock("a").await, "`acl`");
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn acls_admit_only_their_identities() -> Result {
    let server =
        Service::zookeeper_with("enforce.auth.enabled=true\nenforce.auth.schemes=digest\n");
    let url = |credentials, rest| {
        format!(
            "zookeeper://{credentials}@127.0.0.1:{}/{rest}",
            server.port()
        )
    };
    let client = Client::connect(url("app:sesame", "private?acl=creator")).await?;
    let _guard = client.lock("a").await?;
    let peer = Client::connect(url("app:sesame", "private?acl=creator")).await?;
    assert!(peer.lock("a").try_lock().await?.is_none());
    #[cfg(feature = "cli")]
    crate::ephemeral::assert_diagnosis(&client, &["ACLs protect"]).await;
    assert_connect_is_refused(&url("", "anywhere"), "authentication failed").await;
    assert_connect_is_refused(&url("app:sesame2", "private?acl=creator"), "password").await;
    let unprotected = Client::connect(url("app:sesame", "anywhere")).await.unwrap_err().to_string();
    assert!(
        unprotected.contains("acl=creator") && !unprotected.contains("sesame"),
        "{unprotected}"
    );

    let writer =
        Client::connect(url("app:sesame", "public?acl=creator&acl=world:anyone:r")).await?;
    let guard = writer.lock("a").await?;
    writer.fenced("a").set(1, "ours").await?;
    let reader = Client::connect(url("guest:guest", "public?acl=open")).await?;
    assert_eq!(reader.fenced("a").peek().await?.as_deref(), Some("ours"));
    assert_refused(reader.fenced("a").set(2, "theirs").await, "ACL");
    assert_refused(reader.lock("a").await, "ACL");
    assert_refused(
        reader.force_release(&reader.inspect("a").await?[0]).await,
        "ACL",
    );
    Ok(guard.unlock().await?)
}

/// The old identity is removed from the ACL before the client has the new password.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn hold_survives_a_password_rotation() -> Result {
    let server = Service::zookeeper();
    let (rotate, password) = watch::channel("sesame");
    let (old, new) = (
        "digest:app:+QUexaXHpYDk3DhLi0Ks1Ds9OMw=:cdrwa",
        "digest:app:wLgIWaH44xTUtSdu5nIaCBarNDk=:cdrwa",
    );
    let acl = format!("acl={old}&acl={new}");
    let client = Client::connect(format!(
        "zookeeper://app@127.0.0.1:{}/locks?{acl}",
        server.port()
    ))
    .password(move || password.borrow().to_string())
    .await?;
    let guard = client.lock("a").await?;

    zookeeper_shell(
        server.port(),
        &[
            "addauth digest app:rotated",
            &format!("setAcl -R /locks {new}"),
        ],
    );
    assert_refused(client.inspect("a").await, "password");
    rotate.send_replace("rotated");
    wait_until_accepted(&client).await;
    Ok(guard.unlock().await?)
}
