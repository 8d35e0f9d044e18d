//! A stored value that rejects writes with a stale fencing token.

use std::fmt;
use std::sync::Arc;

use super::validate;
use crate::engine::Session;
use crate::error::LockError;
use crate::protocol::{Feature, FencedRead, FencedWrite};

/// A string stored in the backend that rejects writes with a stale [token](crate::Guard::token).
///
/// A holder that is paused for longer than its lease may write before it notices the loss. Only the
/// resource can reject that write. For data in your own database, use a
/// [token column](crate::Guard::token).
///
/// A token is stale once a later holder has called [`get`](Self::get), [`set`](Self::set) or
/// [`delete`](Self::delete). So no earlier holder can write between your `get` and your `set`.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// let (lock, stock) = (client.lock("stock"), client.fenced("stock"));
/// let stale_token = lock.lock().await?.token();
///
/// let guard = lock.lock().await?;
/// let pairs: u32 = stock.get(guard.token()).await?.map_or(Ok(12), |text| text.parse())?;
/// assert_eq!(stock.set(stale_token, "5").await, Err(lockwright::LockError::Lost));
/// stock.set(guard.token(), &(pairs - 1).to_string()).await?;
/// assert_eq!(stock.peek().await?.as_deref(), Some("11"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Fenced {
    session: Arc<Session>,
    name: String,
}

impl Fenced {
    pub(crate) fn new(session: Arc<Session>, name: String) -> Self {
        Self { session, name }
    }

    /// Returns the value, or `None` if it has not been set or was deleted, and rejects all lower tokens from now on.
    ///
    /// This is a write: it stores `token` for good, even if there is no value. Pass the token of an exclusive,
    /// fair or write lock. To read without one, use [`peek`](Self::peek).
    ///
    /// # Errors
    ///
    /// As for [`set`](Self::set).
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the token may be stored even if it is dropped.
    pub async fn get(&self, token: i64) -> Result<Option<String>, LockError> {
        self.validate()?;
        match self
            .session
            .with_retry(|backend| backend.fence_and_read(&self.name, token))
            .await?
        {
            FencedRead::Current(value) => Ok(value),
            FencedRead::Stale => Err(LockError::Lost),
        }
    }

    /// Returns the value for an observer, or `None` if it has not been set or was deleted.
    ///
    /// It stores no token, so a stale holder can still change the value. To compute a write from it, use
    /// [`get`](Self::get).
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`] if the backend does not support fenced values, and
    /// [`LockError::Unavailable`] if it does not respond.
    pub async fn peek(&self) -> Result<Option<String>, LockError> {
        self.validate()?;
        Ok(self.session.with_retry(|backend| backend.read_fenced(&self.name)).await?)
    }

    /// Writes the value, unless `token` is stale.
    ///
    /// Fenced values never expire, so use them for long-lived resources rather than one per request.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Lost`] if `token` is stale. After [`LockError::Unavailable`], the write
    /// may or may not have been applied; it is safe to retry with the same token.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the write may be applied even if it is dropped.
    pub async fn set(&self, token: i64, value: &str) -> Result<(), LockError> {
        self.validate()?;
        validate::fenced_value(value)?;
        match self
            .session
            .with_retry(|backend| backend.write_fenced(&self.name, token, value))
            .await?
        {
            FencedWrite::Written => Ok(()),
            FencedWrite::Stale => Err(LockError::Lost),
        }
    }

    /// Deletes the value, unless `token` is stale.
    ///
    /// The backend keeps the name and the token, so that a stale holder cannot recreate the value.
    ///
    /// # Errors
    ///
    /// As for [`set`](Self::set), and [`LockError::Refused`] on etcd and ZooKeeper.
    pub async fn delete(&self, token: i64) -> Result<(), LockError> {
        self.validate()?;
        self.session.capabilities().require(Feature::FencedDelete)?;
        match self
            .session
            .with_retry(|backend| backend.delete_fenced(&self.name, token))
            .await?
        {
            FencedWrite::Written => Ok(()),
            FencedWrite::Stale => Err(LockError::Lost),
        }
    }

    fn validate(&self) -> Result<(), LockError> {
        self.session.ensure_open()?;
        validate::name(&self.name)?;
        Ok(self.session.capabilities().require(Feature::FencedValues)?)
    }
}

impl fmt::Debug for Fenced {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Fenced {:?}", self.name)
    }
}
