//! Waiters far back in a queue back off. The simulation's `waiter_backoff` tests check their bounds.

use lockwright::{Client, LockError};
use support::long_queue::{Activity, QUEUE, add_crashed_waiters};
use support::progress::count_reaches;
use support::proxy::{Fault, Proxy};
use support::server::Server;
use support::time::{eventually, with_timeout};

use crate::Result;
use crate::harness::{command, connect};

/// A client whose commands are counted.
struct Watched {
    client: Client,
    polls: Proxy,
    scripts: Proxy,
}

impl Watched {
    async fn connect(server: &Server) -> Self {
        Self::connect_as(server, "").await
    }

    async fn connect_as(server: &Server, user_info: &str) -> Self {
        let polls = Proxy::to(server.port());
        let scripts = Proxy::to(polls.port());
        polls.inject("\r\nPTTL\r\n", Fault::Duplicate, usize::MAX);
        scripts.inject("\r\nEVALSHA\r\n", Fault::Duplicate, usize::MAX);
        Self {
            client: connect(format!("redis://{user_info}127.0.0.1:{}", scripts.port())).await,
            polls,
            scripts,
        }
    }

    /// Waits for three polls without a request between them. On a slow machine, a backoff can end sooner.
    async fn backs_off(&self) {
        let (mut scripts, mut polls) = (0, 0);
        let polls_in_a_row = async || {
            if self.scripts.captured() > scripts {
                (scripts, polls) = (self.scripts.captured(), self.polls.captured());
            }
            self.polls.captured() - polls
        };
        count_reaches("a backoff", 3, polls_in_a_row).await;
    }
}

async fn length_reaches(server: &Server, length: i64) {
    let mut admin = server.connection();
    eventually("the waiter", || admin.ok(&["LLEN", QUEUE]).int() == length).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn far_waiter_backs_off_only_while_others_recheck() -> Result {
    let server = Server::start();
    let (front, near) = (connect(server.url()).await, Watched::connect(&server).await);
    let far = Watched::connect(&server).await;
    let _guard = front.fair_lock("a").await?;
    let head = tokio::spawn(front.fair_lock("a").lock());
    length_reaches(&server, 1).await;
    add_crashed_waiters(&server, 998);
    let thousandth = tokio::spawn(near.client.fair_lock("a").lock());
    length_reaches(&server, 1000).await;
    add_crashed_waiters(&server, 9000);
    let activity = Activity::start(&server);
    let _last = tokio::spawn(far.client.fair_lock("a").lock());
    far.backs_off().await;
    assert_eq!(near.polls.captured(), 0);

    let scripts = far.scripts.captured();
    drop(activity);
    head.abort();
    thousandth.abort();
    eventually("a recheck", || far.scripts.captured() > scripts).await;
    Ok(())
}

/// A demoted primary would show the activity on the new one, where the waiter has no subscription.
/// Here the server refuses only that client's writes, so that the queue stays active.
#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_write_ends_the_backoff() -> Result {
    let server = Server::start();
    command(&server, "ACL SETUSER far on >secret ~* &* +@all");
    let far = Watched::connect_as(&server, "far:secret@").await;
    let front = connect(server.url()).await;
    let _guard = front.fair_lock("a").await?;
    let _head = tokio::spawn(front.fair_lock("a").lock());
    length_reaches(&server, 1).await;
    add_crashed_waiters(&server, 10_000);
    let _activity = Activity::start(&server);
    let waiter = tokio::spawn(far.client.fair_lock("a").lock());
    far.backs_off().await;

    command(&server, "ACL SETUSER far -@write");
    let outcome = with_timeout("the refusal", waiter).await?;
    assert!(matches!(outcome, Err(LockError::Refused(_))), "{outcome:?}");
    Ok(())
}
