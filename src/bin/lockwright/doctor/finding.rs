//! The result of one check.

use std::fmt;

use lockwright::cli_support::Check;
use serde::Serialize;

use crate::output::escape_controls;

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Ok,
    /// Locks work, with a risk or a cost that the operator may have accepted.
    Warning,
    Failure,
}

/// The field names are the JSON keys.
#[derive(Serialize)]
pub struct Finding {
    /// True unless the status is a failure.
    pub ok: bool,
    pub status: Status,
    pub text: String,
}

impl Finding {
    pub fn pass(text: impl Into<String>) -> Self {
        Self::new(Status::Ok, text.into())
    }

    pub fn warn(text: impl Into<String>) -> Self {
        Self::new(Status::Warning, text.into())
    }

    pub fn fail(text: impl Into<String>) -> Self {
        Self::new(Status::Failure, text.into())
    }

    fn new(status: Status, text: String) -> Self {
        Self {
            ok: status != Status::Failure,
            status,
            text,
        }
    }
}

impl From<Check> for Finding {
    fn from(check: Check) -> Self {
        match check {
            Check::Passed(text) => Self::pass(text),
            Check::Warning(text) => Self::warn(text),
            Check::Failed(text) => Self::fail(text),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let label = match self.status {
            Status::Ok => "ok",
            Status::Warning => "WARN",
            Status::Failure => "FAIL",
        };
        write!(f, "{label:4}  {}", escape_controls(&self.text))
    }
}
