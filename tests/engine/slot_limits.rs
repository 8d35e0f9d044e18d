//! The `timeout` and `max_hold` of `call_once`, in virtual time.

use std::future::{pending, ready};
use std::time::SystemTime;

use client_support::caches::{setup, timed};
use lockwright::{LockError, Owner};
use tokio::time::timeout;

use crate::{Result, SECOND};

#[tokio::test(start_paused = true)]
async fn timeout_of_call_once_covers_an_outage() -> Result {
    let (_, client, _) = setup(100).await;
    client.faults()?.start_outage();
    let job = client.lock("job").timeout(SECOND);
    let (result, waited) = timed(job.call_once(SystemTime::now(), |_| ready(Ok(())))).await;
    assert!(
        matches!(result, Err(LockError::Unavailable(_))),
        "{result:?}"
    );
    assert_eq!(waited, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn max_hold_also_ends_the_turn_of_a_parked_job() -> Result {
    let (_, client, other) = setup(100).await;
    let (owner, slot) = (Owner::new(), SystemTime::now());
    let job = client.lock("job").max_hold(3 * SECOND);
    let mut parked = Box::pin(owner.scope(job.call_once(slot, |_| pending::<Result>())));
    assert!(timeout(SECOND, &mut parked).await.is_err());
    let next = other.lock("job").call_once(slot, |_| ready(anyhow::Ok(())));
    let (result, waited) = timed(Owner::new().scope(next)).await;
    assert_eq!((result?, waited), (Some(()), 2));
    Ok(())
}
