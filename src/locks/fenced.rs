//! A stored value that rejects writes with a stale fencing token.

use std::fmt;
use std::sync::Arc;

use super::validate;
use crate::engine::Session;
use crate::error::LockError;
use crate::protocol::{Feature, FencedWrite};

/// A string stored in the backend that rejects writes with a stale [token](crate::Guard::token).
///
/// A holder that is paused for longer than its lease may write before it notices the loss. Only the
/// resource can reject that write. For data in your own database, use a
/// [token column](crate::Guard::token).
///
/// A token is stale only once a later holder has written. So a paused holder's write can still land
/// between the next holder's [`get`](Self::get) and [`set`](Self::set), and is then overwritten.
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
/// stock.set(guard.token(), "11").await?;
/// assert_eq!(stock.set(stale_token, "12").await, Err(lockwright::LockError::Lost));
/// assert_eq!(stock.get().await?.as_deref(), Some("11"));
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

    /// Returns the value, or `None` if it has not been set or was deleted.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`] if the backend does not support fenced values, and
    /// [`LockError::Unavailable`] if it does not respond.
    pub async fn get(&self) -> Result<Option<String>, LockError> {
        self.validate()?;
        Ok(self.session.with_retry(|backend| backend.read_fenced(&self.name)).await?)
    }

    /// Writes the value, unless it was already written with a larger token.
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

    /// Deletes the value, unless it was already written with a larger token.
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
