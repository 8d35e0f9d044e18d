//! Leader election.

use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use lockwright::LockError;
use support::time::with_timeout;

use crate::Result;

pub async fn observers_follow_the_leader(backend: &Backend) -> Result {
    let [one, other, observer] = backend.clients().await;
    let election = observer.election("a");
    assert_eq!(election.leader().await?, None);

    let first_term = one.election("a").campaign("host 1").await?;
    let candidate = tokio::spawn(async move { other.election("a").campaign("").await });
    wait_for_waiters(&one, "a", 1).await;
    let first = election.leader().await?.expect("a leader");
    assert_eq!((&*first.value, first.token), ("host 1", first_term.token()));

    let watch = async {
        match election.changed(Some(&first)).await? {
            None => election.changed(None).await,
            leader => Ok(leader),
        }
    };
    let depose = async { one.force_release(&one.inspect("a").await?[0]).await };
    let (second, ()) = tokio::try_join!(with_timeout("the next leader", watch), depose)?;
    let second = second.expect("a successor");
    assert!(second.value.is_empty() && second.token > first.token);
    with_timeout("the loss", first_term.lost()).await;

    candidate.await??.unlock().await?;
    assert_eq!(election.leader().await?, None);
    Ok(())
}

pub async fn campaign_spares_an_unrelated_value(backend: &Backend) -> Result {
    let client = backend.client().await;
    let value = client.fenced("a:leader");
    value.set(1, "unrelated").await?;
    assert!(matches!(
        client.election("a").campaign("me").await,
        Err(LockError::Refused(_))
    ));
    assert_eq!(value.peek().await?.as_deref(), Some("unrelated"));
    Ok(())
}
