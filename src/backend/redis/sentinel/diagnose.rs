//! Tells `lockwright doctor` which Sentinels the client cannot follow, and how soon they fail over.
//!
//! One Sentinel is enough to connect, so a fault in the others would first show during a failover.

use std::time::Duration;

use super::reader::ViewReader;
use super::{FAILOVER_CHANNELS, add_context, within};
use crate::backend::redis::config::{Discovery, SentinelConfig, ServerConfig};
use crate::backend::redis::driver::CONNECT_TIMEOUT;
use crate::backend::redis::raw::RawConnection;
use crate::protocol::Check;
use crate::runtime::join_all;

/// Returns nothing if the client does not use Sentinel.
pub async fn diagnose(discovery: &Discovery) -> Vec<Check> {
    let Discovery::Sentinel(config) = discovery else {
        return Vec::new();
    };
    let mut checks = join_all(config.sentinels.iter().map(|it| check(it, &config.group))).await;
    if config.sentinels.len() == 1 {
        checks.push(Check::Warning(
            "failover: the URL lists only one Sentinel, so the client can miss a failover while \
             that is down or cut off (list every Sentinel)"
                .to_owned(),
        ));
    }
    checks
}

/// Returns the lowest `down-after-milliseconds` of the Sentinels that tell it.
pub async fn shortest_down_after(config: &SentinelConfig) -> Option<Duration> {
    let read = async |sentinel| {
        let (connection, _announcements) = RawConnection::connect(sentinel, &[]).await?;
        ViewReader::new(&config.group)
            .number(&connection, "down-after-milliseconds")
            .await
    };
    let replies =
        join_all(config.sentinels.iter().map(|it| within(2 * CONNECT_TIMEOUT, read(it)))).await;
    replies.into_iter().flatten().flatten().min().map(Duration::from_millis)
}

async fn check(sentinel: &ServerConfig, group: &str) -> Check {
    let read = async {
        let (connection, _announcements) =
            RawConnection::connect(sentinel, FAILOVER_CHANNELS).await?;
        ViewReader::new(group).read(&connection).await
    };
    match within(2 * CONNECT_TIMEOUT, read).await {
        Ok(_) => Check::Passed(format!("failover: Sentinel {} replies", sentinel.address)),
        Err(error) => Check::Warning(format!(
            "failover: can be missed, because the client cannot follow every Sentinel: {}",
            add_context(error, sentinel)
        )),
    }
}
