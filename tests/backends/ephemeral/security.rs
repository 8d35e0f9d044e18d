//! The TLS options, and helpers for tests of credentials.

use std::fmt::Debug;

use lockwright::{Client, ConnectError, LockError};

/// Asserts that connecting is refused with a message that contains `advice` and no password.
pub async fn assert_connect_is_refused(url: &str, advice: &str) {
    let result = Client::connect(url).await;
    assert!(
        matches!(&result, Err(ConnectError::Refused(text)) if text.contains(advice) && !text.contains("sesame")),
        "{url}: {result:?}"
    );
}

#[track_caller]
pub fn assert_refused<T: Debug>(result: Result<T, LockError>, advice: &str) {
    assert!(
        matches!(&result, Err(LockError::Refused(text)) if text.contains(advice)),
        "{result:?}"
    );
}

/// The server must present the authority's certificate `other`, and require a client certificate.
#[cfg(feature = "tls")]
pub async fn assert_mutual_tls_works(
    scheme: &str,
    port: u16,
    authority: &support::tls::CertificateAuthority,
) -> crate::Result {
    use support::proxy::Proxy;
    use support::tls::CertificateAuthority;

    let stranger = CertificateAuthority::new();
    let proxy = Proxy::to(port);
    let url = |options: &[&str]| {
        format!(
            "{scheme}://127.0.0.1:{}?{}",
            proxy.port(),
            options.join("&")
        )
    };
    let [ca, wrong_ca] =
        [authority, &stranger].map(|ca| format!("ca={}", ca.path("ca.pem").display()));
    let [identity, wrong_identity] = [authority, &stranger]
        .map(|ca| format!("cert={0}.pem&key={0}.key", ca.path("client").display()));
    let name = "tls_name=redis.internal";

    // A JVM that is still starting can take long over its first handshake.
    let client = Client::connect(url(&[&ca, name, &identity, "unavailable_after=1m"])).await?;
    let guard = client.lock("a").await?;
    let unverified = Client::connect(url(&["skip_verify=true", &identity])).await?;
    assert!(unverified.lock("a").try_lock().await?.is_none());
    drop(unverified);

    assert_connect_is_refused(&url(&[&wrong_ca, name, &identity]), "`ca`").await;
    assert_connect_is_refused(&url(&[&ca, &identity]), "`tls_name`").await;
    assert_connect_is_refused(&url(&[&ca, name]), "`cert`").await;
    assert_connect_is_refused(&url(&[&ca, name, &wrong_identity]), "`cert`").await;

    // Each connection reads the files again, and the hold outlasts a faulty rotation.
    for file in ["client.pem", "client.key"] {
        std::fs::copy(stranger.path(file), authority.path(file))?;
    }
    proxy.disconnect();
    assert_refused(client.inspect("a").await, "`cert`");
    authority.sign("client", "extendedKeyUsage=clientAuth");
    super::wait_until_accepted(&client).await;
    Ok(guard.unlock().await?)
}
