//! The surprises that the guides warn of, and their remedies.

use std::time::Duration;

use anyhow::{Ok, Result};
use lockwright::{Client, LockError};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::Instant;

tokio::task_local! {
    static TENANT: u32;
}

#[tokio::test]
async fn loads_and_writes_lack_task_local_values() -> Result<()> {
    let cache = Client::connect("memory://").await?.cache::<bool>("tenants", 1);
    let has_tenant = || async { Ok(TENANT.try_with(|_| ()).is_ok()) };
    let handler = async {
        assert!(has_tenant().await?);
        assert!(!*cache.get_with("a", has_tenant).await?);
        assert!(!cache.write("a").call_to_completion(|_| has_tenant()).await?);
        Ok(())
    };
    TENANT.scope(7, handler).await
}

/// Like each of actix-web's workers, the caller has a single-threaded runtime of its own.
#[test]
fn loads_and_writes_run_on_the_runtime_that_connected() -> Result<()> {
    let runtime = Runtime::new()?;
    let client = runtime.block_on(async { Client::connect("memory://").await })?;
    let (cache, expected) = (client.cache("runtimes", 1), runtime.handle().id());
    let current = || async { Ok(Handle::current().id()) };
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        assert_eq!(*cache.get_with("a", current).await?, expected);
        let write = cache.write("a").call_to_completion(|_| current());
        assert_eq!(write.await?, expected);
        Ok(())
    })
}

#[tokio::test(start_paused = true)]
async fn finished_write_is_interrupted_within_the_handoff_lease() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (reader, writer) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let prices = reader.cache::<u32>("prices", 1);
    prices.get_with("boots", || async { Ok(80) }).await?;

    let (faults, started) = (writer.faults()?, Instant::now());
    let write = writer.cache::<u32>("prices", 1).write("boots");
    let work = async move |_| {
        faults.start_outage();
        Ok(())
    };
    let error = write.call_to_completion(work).await.unwrap_err();
    let error = error.downcast::<LockError>()?;
    assert!(matches!(error, LockError::Interrupted { .. }), "{error}");
    let elapsed = started.elapsed();
    assert!(elapsed < Duration::from_millis(5500), "{elapsed:?}");
    Ok(())
}
