//! Asks whether the URL's host name still leads to the server that the client uses.

use tokio::time::Instant;

use crate::backend::redis::config::ServerConfig;
use crate::backend::redis::info::info_field;
use crate::backend::redis::lineage::INFO_REPLICATION;
use crate::backend::redis::primary::authority::Verdict;
use crate::backend::redis::raw::RawConnection;

/// `current` is the client's socket, whose server has the stream `stream_id`.
pub async fn ask_name(config: &ServerConfig, current: &RawConnection, stream_id: &str) -> Verdict {
    let confirmed = Verdict::Confirmed(Instant::now());
    let rejected_before = rejected_connections(current).await;
    let Ok((connection, _messages)) = RawConnection::connect(config, &[]).await else {
        // At `maxclients`, the name has led to this server if it has turned the connection away.
        return match rejected_before.zip(rejected_connections(current).await) {
            Some((before, after)) if before < after => confirmed,
            _ => Verdict::Unknown,
        };
    };
    let info = connection.send(INFO_REPLICATION).await.unwrap_or_default().concat();
    if info_field(&info, "role") != Some("master") {
        return Verdict::Unknown;
    }
    connection.endpoint.release();
    match info_field(&info, "master_replid") {
        Some(id) if id == stream_id => confirmed,
        _ => Verdict::Replaced,
    }
}

async fn rejected_connections(connection: &RawConnection) -> Option<u64> {
    let info = connection.send(&["INFO", "stats"]).await.ok()?.concat();
    info_field(&info, "rejected_connections")?.parse().ok()
}
