//! The read/write lock.

use std::fmt;
use std::sync::Arc;

use super::lock::Lock;
use crate::engine::LockEntry;
use crate::protocol::Kind;

/// A distributed lock that admits any number of readers or one writer.
///
/// A reader that requests the write lock fails with [`LockError::Deadlock`](crate::LockError::Deadlock)
/// within [`call`](Lock::call), and waits forever under a bare guard. In the scope of an
/// [`Owner`](crate::Owner), the upgrade succeeds if there are no other readers, and otherwise fails
/// with `Deadlock` too. Idle caches give way to an upgrade.
/// [`Guard::downgrade`](crate::Guard::downgrade) turns a write lock into a read lock.
///
/// Do not take a second read guard under a first. A writer that queues between them causes a
/// deadlock. Nest with `call`.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// # async fn save() -> anyhow::Result<()> { Ok(()) }
/// # async fn load() -> anyhow::Result<String> { Ok(String::new()) }
/// let config = client.rw_lock("config");
/// config.write().call_to_completion(|_| save()).await?;
/// let text = config.read().call(|_| load()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RwLock {
    pub(crate) entry: Arc<LockEntry>,
}

impl RwLock {
    pub(crate) fn new(entry: Arc<LockEntry>) -> Self {
        Self { entry }
    }

    /// Returns the shared lock. New readers queue behind a waiting writer, so writers do not starve.
    ///
    /// Until a client learns of the writer, its tasks can still join a read lock that it holds.
    #[doc(alias = "try_read")]
    pub fn read(&self) -> Lock {
        Lock::new(Kind::Read, [self.entry.clone()])
    }

    /// Returns the exclusive lock.
    #[doc(alias = "try_write")]
    pub fn write(&self) -> Lock {
        Lock::new(Kind::Write, [self.entry.clone()])
    }
}

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "RwLock {:?}", self.entry.name)
    }
}
