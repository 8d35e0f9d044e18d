//! Why a run has failed, as the text for its warning. A runner returns its errors to no one.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;

use crate::error::{LockError, with_causes};

#[derive(Debug)]
pub struct Failure {
    text: String,
    pub is_outage: bool,
}

impl Failure {
    pub fn of(error: &dyn Error) -> Self {
        Self {
            text: with_causes(error),
            is_outage: false,
        }
    }

    /// `subject` names the code that has panicked.
    pub fn of_panic(subject: &str, payload: &(dyn Any + Send)) -> Self {
        let formatted = || payload.downcast_ref::<String>().map(String::as_str);
        let text = match payload.downcast_ref::<&str>().copied().or_else(formatted) {
            Some(message) => format!("{subject} has panicked: {message}"),
            None => format!("{subject} has panicked"),
        };
        let is_outage = false;
        Self { text, is_outage }
    }

    /// Returns the text for a planned stop, which must not advise connecting a new client. It replaces
    /// the message, because an `anyhow::Error` that has been boxed cannot be downcast.
    pub fn during_close(&self) -> String {
        self.text.replace(
            &LockError::Closed.to_string(),
            "the job could not acquire a lock",
        )
    }
}

/// Turns a panic of `step` into its failure.
pub async fn catch_panic<T>(
    subject: &str,
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let caught = AssertUnwindSafe(step).catch_unwind().await;
    caught.unwrap_or_else(|payload| Err(Failure::of_panic(subject, &*payload)))
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        Self {
            is_outage: matches!(error, LockError::Unavailable(_)),
            ..Self::of(&error)
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.text)
    }
}
