//! Runs each operation that the backend supports, which also proves the user's permissions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all, select_all};
use lockwright::cli_support::{self, Feature, supports};
use lockwright::{Client, LockError, Owner};

use super::finding::Finding;
use super::self_test::{NAME_PREFIX, Result, SelfTest, SelfTestError, ensure, with_timeout};

/// How long a kept or detached hold remains if `doctor` is interrupted.
const KEEP: Duration = Duration::from_secs(30);

pub async fn check(holder: &Client, other: &Client) -> Vec<Finding> {
    let test = || SelfTest::new(holder, other);
    let mut checks = vec![
        ("lock", exclusive(test()).boxed_local()),
        ("renew", renew(test()).boxed_local()),
        ("handoff", handoff(test()).boxed_local()),
        ("fair queue", leave_queue(test()).boxed_local()),
        ("read/write", read_write(test()).boxed_local()),
        ("multi-lock", multi_lock(test()).boxed_local()),
        ("force release", force_release(test()).boxed_local()),
    ];
    for (feature, name, check) in [
        (
            Feature::RemoteReentry,
            "re-enter",
            reenter(test()).boxed_local(),
        ),
        (
            Feature::CountingSemaphores,
            "semaphore",
            semaphore(test()).boxed_local(),
        ),
        (Feature::KeptHolds, "keep", keep(test()).boxed_local()),
        (Feature::Transfer, "detach", detach(test()).boxed_local()),
        (
            Feature::FencedValues,
            "fenced value",
            fenced(holder).boxed_local(),
        ),
    ] {
        if supports(holder, feature) {
            checks.push((name, check));
        }
    }

    let runs = checks.into_iter().map(async |(name, check)| (name, with_timeout(check).await));
    let mut passed = Vec::new();
    // One missing permission can fail many checks with the same message.
    let mut names_by_error = BTreeMap::<_, Vec<_>>::new();
    for (name, result) in join_all(runs).await {
        match result {
            Ok(()) => passed.push(name),
            Err(error) => names_by_error.entry(error.to_string()).or_default().push(name),
        }
    }

    let mut findings = Vec::new();
    if !passed.is_empty() {
        findings.push(Finding::pass(format!("operations: {}", passed.join(", "))));
    }
    for (error, names) in names_by_error {
        findings.push(Finding::fail(format!("{}: {error}", names.join(", "))));
    }
    findings.push(match with_timeout(list(test())).await {
        Ok(()) => Finding::pass("listing: locks can be found by pattern"),
        Err(SelfTestError::TimedOut(_)) => {
            Finding::warn("listing: timed out (a database with fewer keys is faster to scan)")
        }
        Err(error) => Finding::fail(format!("listing: {error}")),
    });
    findings
}

async fn exclusive(test: SelfTest<'_>) -> Result {
    let guard = test.holder.lock(&test.name).await?;
    let second = test.other.lock(&test.name).try_lock().await?;
    ensure(second.is_none(), "two clients acquired the same lock")?;
    guard.unlock().await?;
    Ok(test.other.lock(&test.name).await?.unlock().await?)
}

async fn renew(test: SelfTest<'_>) -> Result {
    let guard = test.holder.lock(&test.name).await?;
    cli_support::renew(test.holder, &guard).await?;
    Ok(guard.unlock().await?)
}

async fn handoff(test: SelfTest<'_>) -> Result {
    test.handoff().await.map(drop)
}

async fn leave_queue(test: SelfTest<'_>) -> Result {
    let guard = test.holder.fair_lock(&test.name).await?;
    // Only a waiter behind another one looks up its position.
    let waiters = [(); 2].map(|()| Box::pin(test.other.fair_lock(&test.name).lock()));
    tokio::select! {
        (second, ..) = select_all(waiters) => {
            drop(second?);
            return Err(SelfTestError::WrongResult("two clients acquired the same lock"));
        }
        queued = test.until(|lock| lock.waiters.len() == 2) => queued?,
    };
    test.until(|lock| lock.waiters.is_empty()).await?;
    Ok(guard.unlock().await?)
}

async fn read_write(test: SelfTest<'_>) -> Result {
    let reader = test.holder.rw_lock(&test.name).read().await?;
    let lock = test.other.rw_lock(&test.name);
    lock.read().await?.unlock().await?;
    let writer = lock.write().try_lock().await?;
    ensure(writer.is_none(), "a reader did not exclude a writer")?;
    reader.unlock().await?;
    Ok(lock.write().await?.unlock().await?)
}

async fn multi_lock(test: SelfTest<'_>) -> Result {
    let names = [1, 2].map(|index| format!("{}-{index}", test.name));
    Ok(test.holder.lock_all(names).await?.unlock().await?)
}

async fn force_release(test: SelfTest<'_>) -> Result {
    let _revoked = test.holder.lock(&test.name).await?;
    take_over(&test).await
}

/// Revokes the current hold, and proves that by acquiring the lock.
async fn take_over(test: &SelfTest<'_>) -> Result {
    let seen = test.until(|lock| !lock.holders.is_empty()).await?;
    test.other.force_release(&seen).await?;
    Ok(test.other.lock(&test.name).await?.unlock().await?)
}

async fn reenter(test: SelfTest<'_>) -> Result {
    let nested = async {
        let outer = test.holder.lock(&test.name).await?;
        test.other.lock(&test.name).await?.unlock().await?;
        Ok(outer.unlock().await?)
    };
    Owner::new().scope(nested).await
}

async fn semaphore(test: SelfTest<'_>) -> Result {
    let first = test.holder.semaphore(&test.name, 2).await?;
    let semaphore = test.other.semaphore(&test.name, 2);
    semaphore.lock().await?.unlock().await?;
    if supports(test.other, Feature::Resize) {
        // The backend remembers a resize, so all runs share one name.
        test.other.semaphore(NAME_PREFIX, 2).resize(2).await?;
    }
    Ok(first.unlock().await?)
}

async fn keep(test: SelfTest<'_>) -> Result {
    test.holder.lock(&test.name).await?.keep_for(KEEP).await?;
    take_over(&test).await
}

async fn detach(test: SelfTest<'_>) -> Result {
    let handle = test.holder.lock(&test.name).await?.detach(KEEP).await?;
    Ok(test.other.resume(&handle).await?.unlock().await?)
}

/// A fenced value's token is stored forever, so all runs share one name and one token.
async fn fenced(client: &Client) -> Result {
    const TOKEN: i64 = 2;
    let value = client.fenced(NAME_PREFIX);
    value.set(TOKEN, "current").await?;
    match value.set(TOKEN - 1, "stale").await {
        Err(LockError::Lost) => {}
        Err(error) => return Err(error.into()),
        Ok(()) => return Err(SelfTestError::WrongResult("a stale token was accepted")),
    }
    value.get(TOKEN).await?;
    if supports(client, Feature::FencedDelete) {
        value.delete(TOKEN).await?;
    }
    Ok(())
}

async fn list(test: SelfTest<'_>) -> Result {
    let guard = test.holder.lock(&test.name).await?;
    let locks = test.holder.inspect(&format!("{}*", test.name)).await?;
    ensure(!locks.is_empty(), "a held lock was not listed")?;
    Ok(guard.unlock().await?)
}
