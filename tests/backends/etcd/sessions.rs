//! A lease ends before the session does, as the leader sees it.

use support::service::Service;
use support::worker;

use super::metric;
use crate::Result;
use crate::ephemeral::pauses::assert_grant_ends_with_the_session;
use crate::harness::{LEASE, run_worker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn grant_after_a_pause_ends_with_the_session() -> Result {
    if let Some(config) = worker::config() {
        return run_worker(&config).await;
    }
    let mut members = Service::etcd_cluster();
    members.sort_by_cached_key(|member| metric(member, "etcd_server_is_leader").ok() != Some(1));
    assert_grant_ends_with_the_session(
        "etcd::sessions::grant_after_a_pause_ends_with_the_session",
        LEASE * 2 / 3,
        [members[0].url(), members[1].url()],
        || members[1].signal("STOP"),
    )
    .await
}
