//! The guide's handlers answer 503 only if the work has not started.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use lockwright::LockError;
use support::logs;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn every_charge_is_recorded() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let (faults, recorded) = (client.faults()?, Arc::new(Mutex::new(Vec::new())));
    let payment = |id| {
        let recorded = recorded.clone();
        pay(&client, id, id, async move |_| {
            sleep(4 * SECOND).await;
            recorded.lock().await.push(id);
            Ok(StatusCode::OK)
        })
    };
    let disturb = async {
        sleep(SECOND / 2).await;
        assert_eq!(payment(3).await, 503);
        assert!(faults.lose_lock("order:2"));
        faults.start_outage();
        assert_eq!(timeout(SECOND / 100, payment(4)).await.unwrap(), 503);
    };
    let hang_up = timeout(SECOND, payment(1));
    let (hung_up, lost, served, ()) = tokio::join!(hang_up, payment(2), payment(3), disturb);
    assert!(hung_up.is_err());
    assert_eq!([lost, served], [500, 200]);
    sleep(SECOND).await;
    let mut recorded = recorded.lock().await;
    recorded.sort();
    assert_eq!(*recorded, [1, 2, 3]);
    Ok(())
}

/// The work breaks the guide's rule, and locks after the charge.
#[tokio::test(start_paused = true)]
async fn failure_of_a_nested_lock_is_not_taken_for_not_started() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let (faults, ledger) = (client.faults()?, client.lock("ledger").fail_fast());
    let charges = Arc::new(AtomicU32::new(0));
    let charged = charges.clone();
    let status = pay(&client, 1, 1, async move |_| {
        charged.fetch_add(1, Relaxed);
        faults.start_outage();
        let error = ledger.call(async |_| Ok::<_, LockError>(())).await.unwrap_err();
        assert!(error.is_retryable(), "{error}");
        Err(error.into())
    });
    assert_eq!(status.await, 500);
    assert_eq!(charges.load(Relaxed), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failure_is_logged_once_even_if_the_caller_has_hung_up() -> Result<()> {
    let client = Client::connect("memory://").await?;
    for patience in [SECOND, 3 * SECOND] {
        let _collecting = logs::collect();
        let payment = pay(&client, 1, 1, async |_| {
            sleep(2 * SECOND).await;
            anyhow::bail!("charged, but not recorded")
        });
        let _ = timeout(patience, payment).await;
        sleep(2 * SECOND).await;
        let lines = logs::thread_lines().concat();
        assert_eq!(
            lines.matches("charged, but not recorded").count(),
            1,
            "{lines}"
        );
    }
    Ok(())
}
