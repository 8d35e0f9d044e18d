//! Asks whether the URL's host name still leads to the server that the client uses.

use tokio::time::Instant;

use crate::backend::redis::config::ServerConfig;
use crate::backend::redis::info::info_field;
use crate::backend::redis::lineage::INFO_REPLICATION;
use crate::backend::redis::primary::authority::Verdict;
use crate::backend::redis::raw::RawConnection;

/// Opening a connection takes this many round trips at most.
const CONNECT_ROUND_TRIPS: u32 = 4;

/// `current` is the client's socket, whose server has the stream `stream_id`.
pub async fn ask_name(config: &ServerConfig, current: &RawConnection, stream_id: &str) -> Verdict {
    let started_at = Instant::now();
    let confirmed = || Verdict::Confirmed(reached_at(started_at, current));
    let rejected_before = rejected_connections(current).await;
    let Ok((connection, _messages)) = RawConnection::connect(config, &[]).await else {
        // At `maxclients`, the name has led to this server if it has turned the connection away.
        return match rejected_before.zip(rejected_connections(current).await) {
            Some((before, after)) if before < after => confirmed(),
            _ => Verdict::Unknown,
        };
    };
    let info = connection.send(INFO_REPLICATION).await.unwrap_or_default().concat();
    if info_field(&info, "role") != Some("master") {
        return Verdict::Unknown;
    }
    connection.endpoint.release();
    match info_field(&info, "master_replid") {
        Some(id) if id == stream_id => confirmed(),
        _ => Verdict::Replaced,
    }
}

/// Returns the time for which a connection that is now open shows where the name has led. Its start
/// would be safer, but a distant server could then never be confirmed in time.
pub fn reached_at(started_at: Instant, connection: &RawConnection) -> Instant {
    Instant::now().min(started_at + CONNECT_ROUND_TRIPS * connection.round_trip_time())
}

async fn rejected_connections(connection: &RawConnection) -> Option<u64> {
    let info = connection.send(&["INFO", "stats"]).await.ok()?.concat();
    info_field(&info, "rejected_connections")?.parse().ok()
}
