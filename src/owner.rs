//! The identity that makes a lock reentrant.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

tokio::task_local! {
    /// `None` hides the owner of an enclosing scope.
    static CURRENT: Option<Owner>;
}

/// An identity that can re-enter the locks it holds, from any task or process.
///
/// An owner is a string, so it can be sent to another service along with a request. Treat it as a
/// credential: any client that knows it can enter the owner's locks. Semaphores ignore owners.
///
/// An owner that enters a lock below a caller with another owner, or with none, excludes that
/// caller's other callees until its last guard in any client has ended. Entering and leaving then
/// cost five requests. A detached lock belongs to the owner that resumes it.
///
/// In the Redisson format, an owner re-enters a lock of those two kinds only within one client, and
/// entering and leaving send no request. On etcd and ZooKeeper, every re-entry is limited to one
/// client.
///
/// After Redis may have lost data, an owner re-enters from another client only once the holder has
/// confirmed its lock, which it does during the recovery wait. If resharding moves the lock to a node
/// that is younger than the hold, that takes until the holder's next renewal.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// use lockwright::{Lock, LockError, Owner};
///
/// async fn descend(ledger: &Lock, depth: u32) -> Result<u32, LockError> {
///     let _guard = ledger.lock().await?; // re-enters the caller's lock
///     if depth == 0 {
///         return Ok(0);
///     }
///     Ok(1 + Box::pin(descend(ledger, depth - 1)).await?)
/// }
///
/// assert_eq!(Owner::new().scope(descend(&client.lock("ledger"), 3)).await?, 3);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Owner(pub(crate) Arc<str>);

impl Owner {
    /// Creates a random, unique owner.
    #[allow(clippy::new_without_default, reason = "every owner is different")]
    pub fn new() -> Self {
        Self(uuid::Uuid::new_v4().to_string().into())
    }

    /// Runs `work` as this owner, so that it can re-enter any lock that the owner holds.
    ///
    /// Futures that run as the same owner do not exclude each other, including the branches of a
    /// `join!`. A spawned task inherits the owner only through a [`CallPath`](crate::CallPath).
    pub async fn scope<F: IntoFuture>(&self, work: F) -> F::Output {
        Self::scope_as(Some(self.clone()), work.into_future()).await
    }

    /// Returns the owner of the innermost enclosing [`scope`](Self::scope).
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Option::clone).ok()?
    }

    /// Runs `work` as `owner`, or without any owner.
    pub(crate) fn scope_as<F: Future>(
        owner: Option<Self>,
        work: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(owner, work)
    }

    /// Like [`scope_as`](Self::scope_as), for synchronous code.
    pub(crate) fn sync_scope_as<T>(owner: Option<Self>, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(owner, work)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a prefix that is enough to recognize the owner, but not to impersonate it.
    pub(crate) fn redacted(&self) -> String {
        let length = (self.0.chars().count() / 2).min(8);
        self.0.chars().take(length).collect()
    }
}

/// An empty string yields a new owner, so that requests with a missing header do not share one.
impl From<&str> for Owner {
    fn from(id: &str) -> Self {
        if id.is_empty() {
            Self::new()
        } else {
            Self(id.into())
        }
    }
}

impl From<String> for Owner {
    fn from(id: String) -> Self {
        id.as_str().into()
    }
}

impl From<Owner> for String {
    fn from(owner: Owner) -> Self {
        owner.to_string()
    }
}

/// Writes the full string, for passing the owner to another process.
impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Writes only a prefix, so that logs do not leak the owner.
impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Owner({}..)", self.redacted())
    }
}
