//! A read/write lock on shared settings: readers overlap, a waiting writer goes before later readers,
//! a writer can downgrade, and a reader cannot upgrade.

use anyhow::Result;
use lockwright::{Client, LockError, RwLock};
use tokio::sync::mpsc;

mod support;

#[tokio::main]
async fn main() -> Result<()> {
    // Each client stands in for a process.
    let web = Client::connect(support::url()).await?;
    let admin = Client::connect(support::url()).await?;
    let (on_web, on_admin) = (web.rw_lock("settings"), admin.rw_lock("settings"));

    writer_waits_for_readers(&on_web, &on_admin).await?;
    writer_downgrades(&on_web, &on_admin).await?;
    reader_cannot_upgrade(&on_web).await;

    tokio::join!(web.close(), admin.close());
    Ok(())
}

async fn writer_waits_for_readers(on_web: &RwLock, on_admin: &RwLock) -> Result<()> {
    let readers = (on_web.read().await?, on_admin.read().await?);
    println!("two readers share the lock");

    let (queued, mut is_queued) = mpsc::unbounded_channel();
    let write = on_admin.write().on_wait(move |_| {
        let _ = queued.send(());
    });
    let writer = tokio::spawn(write.call_to_completion(async |_| {
        println!("the writer saves the settings");
        anyhow::Ok(())
    }));
    is_queued.recv().await;
    println!("a writer waits for them");

    let later = Client::connect(support::url()).await?;
    if later.rw_lock("settings").read().try_lock().await?.is_none() {
        println!("a later reader has to wait behind the writer");
    }
    drop(readers);
    writer.await?
}

/// No other writer gets the lock in between. A cancelled task releases a bare guard even during its
/// write, so a handler that does this needs the middleware of `borrowing_service`.
async fn writer_downgrades(on_web: &RwLock, on_admin: &RwLock) -> Result<()> {
    let mut guard = on_admin.write().await?;
    guard.downgrade().await?;
    let read = async |_| {
        println!("after a downgrade, another process reads too");
        anyhow::Ok(())
    };
    on_web.read().call(read).await?;
    Ok(guard.unlock().await?)
}

/// Two readers that both waited to upgrade would deadlock, so take the write lock first instead.
async fn reader_cannot_upgrade(settings: &RwLock) {
    let upgrade = |_| settings.write().call_to_completion(async |_| Ok(()));
    if let Err(LockError::Deadlock) = settings.read().call(upgrade).await {
        println!("a reader that asks for the write lock is refused");
    }
}
