//! The error that the callers of one load share.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use crate::error::LockError;

/// An error returned by [`Cache::get_with`](crate::Cache::get_with). `E` is the load's error.
///
/// A load's error is displayed in its alternate form (`{:#}`), so an `anyhow::Error` shows its causes.
/// `E` need not implement [`Error`], so `source` cannot return them: match on [`Load`](Self::Load) to
/// walk the chain. A lock error that has a message names the lock, `<cache>:<key>`.
#[derive(Debug, PartialEq, Eq)]
pub enum LoadError<E> {
    /// The load failed. All callers that shared it receive the same error.
    Load(Arc<E>),
    /// The read lock could not be acquired or kept.
    Lock(LockError),
}

impl<E> LoadError<E> {
    /// Returns whether the read lock failed, and repeating the lookup may succeed. Whether a load's
    /// own error is temporary is for the caller to decide.
    ///
    /// # Examples
    ///
    /// With anyhow, this tells whether to retry a read or a lookup:
    ///
    /// ```
    /// use lockwright::{LoadError, LockError};
    ///
    /// fn is_retryable(error: &anyhow::Error) -> bool {
    ///     match error.downcast_ref::<LoadError<anyhow::Error>>() {
    ///         Some(error) => error.is_retryable(),
    ///         None => error.downcast_ref().is_some_and(LockError::is_retryable),
    ///     }
    /// }
    ///
    /// // A load has changed nothing, so a lookup can be retried after a loss. Other work cannot.
    /// assert!(is_retryable(&LoadError::<anyhow::Error>::Lock(LockError::Lost).into()));
    /// assert!(!is_retryable(&LockError::Lost.into()));
    /// ```
    pub fn is_retryable(&self) -> bool {
        // Unlike other work under a lost lock, a load has changed nothing.
        matches!(self, Self::Lock(error) if error.is_retryable() || *error == LockError::Lost)
    }
}

impl<E> From<LockError> for LoadError<E> {
    fn from(error: LockError) -> Self {
        Self::Lock(error)
    }
}

impl<E> Clone for LoadError<E> {
    fn clone(&self) -> Self {
        match self {
            Self::Load(error) => Self::Load(error.clone()),
            Self::Lock(error) => Self::Lock(error.clone()),
        }
    }
}

impl<E: fmt::Display> fmt::Display for LoadError<E> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Load(error) => write!(f, "{error:#}"),
            Self::Lock(error) => error.fmt(f),
        }
    }
}

/// `E` need not implement `Error`, which `anyhow::Error` and `Box<dyn Error>` do not.
impl<E: fmt::Debug + fmt::Display> Error for LoadError<E> {}
