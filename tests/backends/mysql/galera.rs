//! Every Galera node accepts writes, and row locks do not span nodes.

use lockwright::Client;
use support::logs;
use support::mysql::Admin;
use support::proxy::Proxy;
use support::server::free_port;
use support::service::Service;
use tokio::process::Command;

use crate::Result;

/// Debian installs it with the MariaDB server.
const PROVIDER: &str = "/usr/lib/galera/libgalera_smm.so";

/// Returns whether connecting logs the warning, and `doctor`'s exit code.
async fn check(url: &str) -> Result<(bool, Option<i32>)> {
    let _collecting = logs::collect_with_background_warnings();
    Client::connect(url).await?.close().await;
    let is_warning = |line: &String| line.starts_with("WARN") && line.contains("Galera");
    let has_warned = logs::lines().iter().any(is_warning);
    let doctor = Command::new(env!("CARGO_BIN_EXE_lockwright"))
        .args(["doctor", "--url", url])
        .output()
        .await?;
    Ok((has_warned, doctor.status.code()))
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn several_nodes_in_the_url_are_reported() -> Result {
    let mut server = Service::mysql();
    let second_host = Proxy::to(server.port());
    let both = format!(
        "mysql://root@127.0.0.1:{},127.0.0.1:{}/app",
        server.port(),
        second_host.port()
    );
    assert_eq!(check(&both).await?, (false, Some(0)));

    let mut admin = Admin::connect(&server).await;
    let version: String = admin.get("SELECT @@version").await;
    if !version.contains("MariaDB") {
        eprintln!("not run with Galera: {version} does not include it");
        return Ok(());
    }
    let settings = format!(
        "wsrep_on=ON\nwsrep_provider={PROVIDER}\nwsrep_cluster_address=gcomm://\n\
         wsrep_node_address=127.0.0.1\nbinlog_format=ROW\n\
         wsrep_provider_options=\"gcache.size=8M;gmcast.listen_addr=tcp://127.0.0.1:{}\"",
        free_port()
    );
    admin.write_configuration(&settings).await;
    server.restart();
    assert_eq!(check(&server.url()).await?, (false, Some(0)));
    assert_eq!(check(&both).await?, (true, Some(1)));
    Ok(())
}
