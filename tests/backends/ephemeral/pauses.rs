//! A grant to a client whose session has nearly run out.

use std::time::Duration;

use lockwright::{Client, LockError};
use support::fence::Fence;
use support::time::with_timeout;
use support::worker::Worker;
use tokio::time::sleep;

use crate::Result;

/// Pauses a worker that is connected to a follower, lets it acquire a lock, and stops the follower
/// at once. Asserts that the worker's lease has ended by the time the leader grants the lock again.
pub async fn assert_grant_ends_with_the_session(
    test: &str,
    pause: Duration,
    [leader_url, follower_url]: [String; 2],
    stop_follower: impl FnOnce(),
) -> Result {
    let (other, resource) = (Client::connect(leader_url).await?, Fence::start());
    let mut worker = Worker::start(test, &format!("{follower_url} {}", resource.port()));
    worker.wait_for("ready").await;
    // Creates the lock's parent node, which would otherwise delay the grant.
    worker.send("lock");
    worker.send("unlock");
    worker.wait_for("unlocked").await;

    worker.signal("STOP");
    sleep(pause).await;
    worker.send("lock");
    worker.signal("CONT");
    worker.wait_for("acquired").await;
    stop_follower();

    let _guard = with_timeout("the next grant", other.lock("a").lock()).await?;
    worker.send("unlock");
    let outcome = worker.wait_for("unlocked").await;
    assert_eq!(
        outcome,
        format!("{:?}", Err::<(), _>(LockError::Lost)),
        "two holders"
    );
    Ok(())
}
