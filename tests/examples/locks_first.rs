//! Which forms of a payment still record its charge if the lock fails in between.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use lockwright::{Client, Faults, Lock, LockError};
use tokio::time::sleep;

/// In virtual time.
const STEP: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Shop {
    client: Client,
    faults: Faults,
    is_recorded: Arc<AtomicBool>,
}

impl Shop {
    async fn open() -> Result<Self> {
        let client = Client::connect("memory://").await?;
        Ok(Self {
            faults: client.faults()?,
            client,
            is_recorded: Arc::default(),
        })
    }

    fn lock(&self, name: &str) -> Lock {
        self.client.lock(name).fail_fast()
    }

    fn all_locks(&self) -> Lock {
        Lock::all([self.lock("payment"), self.lock("ledger")])
    }

    async fn charge_and_lose(&self, name: &str) {
        assert!(self.faults.lose_lock(name));
        sleep(STEP).await;
    }

    async fn charge_and_disconnect(&self) {
        self.faults.start_outage();
        sleep(STEP).await;
    }

    async fn record(self) -> Result<(), LockError> {
        sleep(STEP).await;
        self.is_recorded.store(true, SeqCst);
        Ok(())
    }

    async fn lock_and_record(self) -> Result<(), LockError> {
        self.lock("ledger").call_to_completion(|_| self.record()).await
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_takes_no_further_lock_finishes_after_a_loss() -> Result<()> {
    let shop = Shop::open().await?;
    let work = shop.clone();
    let payment = shop.all_locks().call_to_completion(async move |_| {
        work.charge_and_lose("ledger").await;
        work.record().await
    });
    assert!(matches!(payment.await, Err(LockError::Interrupted { .. })));
    assert!(shop.is_recorded.load(SeqCst));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn reentry_fails_after_a_loss_although_all_locks_were_taken_first() -> Result<()> {
    let shop = Shop::open().await?;
    let work = shop.clone();
    let payment = shop.all_locks().call_to_completion(async move |_| {
        work.charge_and_lose("ledger").await;
        work.lock_and_record().await
    });
    assert!(matches!(payment.await, Err(LockError::Interrupted { .. })));
    assert!(!shop.is_recorded.load(SeqCst));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn reentry_succeeds_in_an_outage_if_all_locks_were_taken_first() -> Result<()> {
    let shop = Shop::open().await?;
    let work = shop.clone();
    let payment = shop.all_locks().call_to_completion(async move |_| {
        work.charge_and_disconnect().await;
        work.lock_and_record().await
    });
    assert_eq!(payment.await, Ok(()));
    assert!(shop.is_recorded.load(SeqCst));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nested_result_tells_a_late_lock_from_work_that_has_not_started() -> Result<()> {
    let shop = Shop::open().await?;
    let pay = || {
        let work = shop.clone();
        shop.lock("payment").call_to_completion(async move |_| {
            work.charge_and_disconnect().await;
            Ok::<_, LockError>(work.lock_and_record().await)
        })
    };
    assert!(matches!(pay().await, Ok(Err(LockError::Unavailable(_)))));
    assert!(matches!(pay().await, Err(LockError::Unavailable(_))));
    assert!(!shop.is_recorded.load(SeqCst));
    Ok(())
}
