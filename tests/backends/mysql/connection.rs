//! Credentials, several hosts, stalls and read-only servers.

use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use client_support::clients::connect_patiently;
use lockwright::{Client, LockError};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use support::mysql::{Admin, for_server};
use support::proxy::Proxy;
use support::service::Service;
use support::time::{eventually, with_timeout};

use super::{assert_refused, url};
use crate::{MILLI, Result};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn follows_the_connection_policy() -> Result {
    let server = Service::mysql();
    let mut admin = Admin::connect(&server).await;
    password_is_checked_and_can_rotate(&server, &mut admin).await?;
    unsupported_plugin_is_refused(&server, &mut admin).await;
    stall_does_not_accumulate_sessions(&server, &mut admin).await?;
    idle_previous_session_is_killed(&server, &mut admin).await?;
    replaced_session_cannot_write(&server, &mut admin).await?;
    slow_server_keeps_its_connection(&server, &mut admin).await?;
    client_follows_the_writable_host(&server, &mut admin).await
}

async fn password_is_checked_and_can_rotate(server: &Service, admin: &mut Admin) -> Result {
    admin
        .execute("CREATE USER rotating IDENTIFIED BY 'old'; GRANT ALL ON app.* TO rotating")
        .await;
    assert_refused(&url(server, "rotating:wrong", "app"), "Access denied").await;
    assert_refused(&url(server, "rotating", "app"), "Access denied").await;
    assert_refused(&url(server, "root", "missing"), "create the database").await;

    let proxy = Proxy::to(server.port());
    let password = Arc::new(Mutex::new("old"));
    let provided = password.clone();
    let url = server.url_at(proxy.port()).replace("root", "rotating") + "?ssl-mode=DISABLED";
    let client = Client::connect(url)
        .password(move || provided.lock().unwrap().to_string())
        .await?;
    let guard = client.lock("a").await?;
    admin.execute("ALTER USER rotating IDENTIFIED BY 'new'").await;
    proxy.disconnect();
    let inspection = client.inspect("a");
    let rotation = async {
        eventually("rejected reconnects", || proxy.connections() > 2).await;
        *password.lock().unwrap() = "new";
    };
    assert_eq!(tokio::join!(inspection, rotation).0?.len(), 1);
    Ok(guard.unlock().await?)
}

async fn unsupported_plugin_is_refused(server: &Service, admin: &mut Admin) {
    admin.execute(for_server(
        "INSTALL SONAME 'auth_ed25519'; CREATE USER exotic IDENTIFIED VIA ed25519 USING PASSWORD('rose')",
        "CREATE USER exotic IDENTIFIED WITH sha256_password BY 'rose'",
    )).await;
    assert_refused(
        &url(server, "exotic:rose", "app"),
        "use caching_sha2_password",
    )
    .await;
}

async fn stall_does_not_accumulate_sessions(server: &Service, admin: &mut Admin) -> Result {
    admin.execute("CREATE USER stalled; GRANT ALL ON app.* TO stalled").await;
    let proxy = Proxy::to(server.port());
    let url = server.url_at(proxy.port()).replace("root", "stalled") + "?ssl-mode=DISABLED";
    let client = Client::connect(url)
        .lease(3000 * MILLI)
        .unavailable_after(60_000 * MILLI)
        .await?;
    // No server timeout ends this stall.
    admin
        .execute(
            "DO GET_LOCK('stall', 0);
            CREATE TRIGGER stall BEFORE INSERT ON lockwright_holds FOR EACH ROW
                WHILE IS_USED_LOCK('stall') DO SET @slept = SLEEP(0.05); END WHILE",
        )
        .await;
    let acquire = tokio::spawn(client.lock("stalled").lock());
    eventually("four reconnects", || proxy.connections() > 4).await;
    // Stalled sessions never end, unlike those of a connection attempt in progress.
    admin
        .wait_until("COUNT(*) - 1 <= 2 FROM information_schema.processlist WHERE db = 'app'")
        .await;
    admin.execute("DO RELEASE_LOCK('stall'); DROP TRIGGER stall").await;
    Ok(with_timeout("the lock", acquire).await??.unlock().await?)
}

async fn idle_previous_session_is_killed(server: &Service, admin: &mut Admin) -> Result {
    admin
        .execute("CREATE USER idle; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO idle")
        .await;
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port()).replace("root", "idle")).await?;
    let guard = client.lock("idle").await?;
    let client_id = client.inspect("idle").await?.remove(0).holders.remove(0).client;
    let suffix = client_id.rsplit('-').next().unwrap();

    // Stands in for a session whose connection is half-open.
    let mut previous =
        Conn::from_url(server.url().replace("root", "idle") + "?prefer_socket=false").await?;
    proxy.refuse(true);
    proxy.disconnect();
    previous.query_drop(format!("DO GET_LOCK('lockwright:{suffix}', 20)")).await?;
    proxy.refuse(false);
    client.inspect("idle").await?;
    assert!(previous.ping().await.is_err());
    Ok(guard.unlock().await?)
}

async fn replaced_session_cannot_write(server: &Service, admin: &mut Admin) -> Result {
    let mut session = Conn::from_url(server.url() + "?prefer_socket=false").await?;
    let write = "CALL lockwright_write_fenced_v1('replaced', 1, 'value')";
    session.query_drop(write).await?;
    admin
        .execute(&format!(
            "DO GET_LOCK('lockwright:replaced:{}', 0)",
            session.id()
        ))
        .await;
    let error = session.query_drop(write).await.unwrap_err();
    assert!(error.to_string().contains("has replaced"), "{error}");
    Ok(())
}

async fn slow_server_keeps_its_connection(server: &Service, admin: &mut Admin) -> Result {
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).await?;
    let guard = client.lock("slow").await?;
    let connections = proxy.connections();
    admin.execute("LOCK TABLES lockwright_holds WRITE").await;
    let unlock = tokio::spawn(guard.unlock());
    admin.execute("DO SLEEP(2)").await;
    assert!(!unlock.is_finished());
    admin.execute("UNLOCK TABLES").await;
    unlock.await??;
    assert_eq!(proxy.connections(), connections);
    Ok(())
}

/// The servers do not replicate, which shows where each lock went.
async fn client_follows_the_writable_host(first: &Service, admin: &mut Admin) -> Result {
    let second = Service::mysql();
    let mut second_admin = Admin::connect(&second).await;
    // This does not stop root from writing, so the client has to check.
    second_admin.execute("SET GLOBAL read_only = ON").await;
    assert_refused(&second.url(), "read-only").await;

    let unresponsive = TcpListener::bind("127.0.0.1:0")?;
    let ports = [
        second.port(),
        unresponsive.local_addr()?.port(),
        first.port(),
    ];
    let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let client = Client::connect(format!("mysql://root@{hosts}/app?lease=6s")).await?;
    let guard = client.lock("before").await?;
    let single_host =
        connect_patiently(Client::connect(first.url()).unavailable_after(1000 * MILLI)).await;
    assert_eq!(single_host.inspect("before").await?.len(), 1);

    second_admin.execute("SET GLOBAL read_only = OFF").await;
    admin.execute("SET GLOBAL read_only = ON").await;
    let _moved = client.lock("after").await?;
    assert_eq!(
        second_admin.get::<u32>("SELECT COUNT(*) FROM lockwright_holds").await,
        1
    );
    with_timeout("the loss", guard.lost()).await;
    let result = single_host.lock("b").try_lock().await;
    assert!(
        matches!(&result, Err(LockError::Unavailable(message)) if message.contains("read-only")),
        "{result:?}"
    );
    Ok(())
}
