//! The checks of `lockwright doctor`.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::ZooKeeper;
use super::client::{Client, Error, Settings};
use crate::backend::ephemeral::check_version;
use crate::protocol::Check;

const MAX_REPORT_BYTES: u64 = 4096;

pub async fn run(zookeeper: &ZooKeeper, client: &Client) -> Vec<Check> {
    let report = server_report(zookeeper, client).await.unwrap_or_default();
    let field = |name| report.lines().find_map(|line| line.strip_prefix(name));
    let mut checks = match (field("Zookeeper version: "), field("Mode: ")) {
        (Some(build), Some(mode)) => {
            let version = build.split(['-', ',']).next().unwrap_or(build);
            vec![
                check_version("ZooKeeper", version, [3, 5]),
                replication(mode),
            ]
        }
        _ => vec![Check::Warning(
            "cannot check ZooKeeper's version and mode (add srvr to 4lw.commands.whitelist)"
                .to_owned(),
        )],
    };
    checks.push(session_timeout(client.session.timeout, &zookeeper.settings));
    checks.push(access(zookeeper, client).await);
    checks
}

/// Runs `srvr`, the only four-letter command that is enabled by default.
async fn server_report(zookeeper: &ZooKeeper, client: &Client) -> Option<String> {
    let dialer = &zookeeper.settings.dialer;
    let mut stream = dialer.dial(&client.member, None).await.ok()?;
    stream.write_all(b"srvr").await.ok()?;
    stream.flush().await.ok()?;
    let mut report = Vec::new();
    // The report is complete even if the server closes the connection abruptly.
    let _ = stream.take(MAX_REPORT_BYTES).read_to_end(&mut report).await;
    String::from_utf8(report).ok()
}

fn replication(mode: &str) -> Check {
    match mode {
        "standalone" => Check::Warning(
            "a standalone server tolerates no failure (run an ensemble of at least 3)".to_owned(),
        ),
        role => Check::Passed(format!("the server is part of an ensemble, as {role}")),
    }
}

fn session_timeout(granted: Duration, settings: &Settings) -> Check {
    let lease = settings.lease;
    // A server with default settings caps the session of the default lease, which is harmless.
    if (lease.as_millis()..=settings.session_timeout().as_millis()).contains(&granted.as_millis()) {
        return Check::Passed(format!(
            "the session timeout is {granted:?}, for a lease of {lease:?}"
        ));
    }
    let setting = if granted < lease {
        "maxSessionTimeout"
    } else {
        "minSessionTimeout"
    };
    Check::Warning(format!(
        "the session timeout is {granted:?} instead of 1.5 times the lease of {lease:?} \
         (change the lease or the server's {setting})"
    ))
}

async fn access(zookeeper: &ZooKeeper, client: &Client) -> Check {
    let root = zookeeper.keys.root();
    match client.get_acl(root).await {
        Ok(_) | Err(Error::NoNode) if zookeeper.acl.is_world_writable() => Check::Warning(
            "any ZooKeeper client may delete locks and fenced values (set the URL option `acl`)"
                .to_owned(),
        ),
        Ok((acl, _)) if acl.is_world_writable() => Check::Warning(format!(
            "any ZooKeeper client may modify {root:?} (restrict it with `setAcl`)"
        )),
        Ok(_) => Check::Passed(format!("ACLs protect {root:?} and new znodes")),
        Err(Error::NoNode) => {
            Check::Warning(format!("{root:?} does not exist (create it with an ACL)"))
        }
        Err(error) => Check::Failed(format!("cannot read the ACL of {root:?}: {error}")),
    }
}
