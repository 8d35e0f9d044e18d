//! Unix sockets.

use lockwright::{Client, ConnectError};
use support::mysql::Admin;
use support::service::Service;

use super::{assert_locks_work, assert_refused};
use crate::Result;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn locks_work_over_a_socket() -> Result {
    let mut server = Service::mysql();
    let path = server.directory().join("socket").display().to_string();
    let setup = "CREATE USER app@localhost IDENTIFIED BY 'pw'; GRANT ALL ON app.* TO app@localhost";
    Admin::connect(&server).await.execute(setup).await;
    let url = format!("mysql://app:pw@/app?socket={path}");
    for url in [
        url.clone(),
        format!(
            "mysql://app:pw@localhost:{}/app?socket={path}&ssl-mode=PREFERRED",
            server.port()
        ),
        format!("mysql://app:pw@{}/app", path.replace('/', "%2F")),
    ] {
        assert_locks_work(&url).await?;
    }
    assert_refused(&url.replace(":pw@", ":wrong@"), "Access denied").await;

    let client = Client::connect(url + "&lease=10m&unavailable_after=60s").await?;
    let guard = client.lock("a").await?;
    server.restart();
    assert!(Client::connect(server.url()).await?.lock("a").try_lock().await?.is_none());
    Ok(guard.unlock().await?)
}

#[tokio::test]
async fn errors_name_the_socket_or_the_conflict_with_tls() -> Result {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("socket").display().to_string();
    let url = format!("mysql://u:sesame@/d?unavailable_after=1s&socket={path}");
    let error = Client::connect(&url).await.unwrap_err();
    assert!(
        matches!(&error, ConnectError::Unavailable(message)
            if message.contains(&path) && !message.contains("sesame")),
        "{error:?}"
    );
    for option in ["ssl-mode=REQUIRED", "ssl-mode=VERIFY_IDENTITY", "ssl-ca=a"] {
        let error = Client::connect(format!("{url}&{option}")).await.unwrap_err();
        assert!(
            matches!(&error, ConnectError::Invalid(message) if message.contains("Unix socket")),
            "{option}: {error:?}"
        );
    }
    Ok(())
}
