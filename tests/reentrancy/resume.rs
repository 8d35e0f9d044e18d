//! A resumed guard behaves like the original, and a cancelled `resume` strands no name.

use std::pin::pin;

use lockwright::Client;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::{HOUR, Result, SECOND, clients, poll_once};

#[tokio::test(start_paused = true)]
async fn cancelled_resume_leaves_all_names_or_none() -> Result {
    for polls in 1..6 {
        let [one, other] = clients().await;
        let guard = one.lock_all(["a", "b", "c"]).await?;
        let handle = guard.detach(HOUR).await?;
        {
            let mut resume = pin!(other.resume(&handle));
            for _ in 0..polls {
                if poll_once(&mut resume).await.is_ready() {
                    break;
                }
                yield_now().await;
            }
        }
        sleep(SECOND).await;
        let held = one.inspect("*").await?.len();
        assert!(held == 0 || held == 3, "{held} names after {polls} polls");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn resumed_multi_lock_raises_all_its_names() -> Result {
    let [client] = clients().await;
    let handle = client.lock_all(["a", "b"]).await?.detach(HOUR).await?;
    let nest = async |_| {
        let raised = client.lock_all(["a", "c"]).await?.token();
        assert_eq!(client.lock("b").await?.token(), raised);
        anyhow::Ok(())
    };
    client.resume(&handle).await?.with(nest).await??;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn resumed_guard_keeps_its_lease() -> Result {
    let one = Client::connect("memory://resumed").lease(2 * SECOND).await?;
    let other = Client::connect("memory://resumed").await?;
    let handle = one.lock("a").await?.detach(HOUR).await?;
    assert!(other.resume(&handle).await?.remaining() <= 2 * SECOND);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn resumed_leader_is_still_announced() -> Result {
    let [one, other] = clients().await;
    let election = one.election("a");
    let leadership = election.campaign("first").await?;
    let leader = election.leader().await?;
    let _resumed = other.resume(&leadership.detach(HOUR).await?).await?;
    assert!(leader.is_some());
    assert_eq!(election.leader().await?, leader);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn candidate_that_is_deposed_while_announcing_stands_again() -> Result {
    let [one, other] = clients().await;
    let election = one.election("a");
    let mut campaign = pin!(election.campaign("first"));
    // The announcement is written as soon as it is sent, and the reply takes another poll.
    while other.fenced("a:leader").peek().await?.is_none() {
        assert!(poll_once(&mut campaign).await.is_pending());
    }
    other.force_release(&other.inspect("a").await?[0]).await?;
    sleep(SECOND).await;
    let leadership = campaign.await?;
    assert_eq!(election.leader().await?.unwrap().token, leadership.token());
    Ok(())
}
