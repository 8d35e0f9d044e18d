//! Types and functions with which the checks pin generic bounds.

use std::fmt::{self, Display};
use std::future::{Ready, ready};
use std::rc::Rc;

use lockwright::LockError;

/// Implements no trait, so that a new bound on a type parameter fails to compile.
pub struct Bare;

/// An application's error, with no other trait than the one that `call` needs.
pub struct AppError;

impl From<LockError> for AppError {
    fn from(_: LockError) -> Self {
        Self
    }
}

/// An error that is neither `Send` nor `'static`.
pub struct LocalError<'a>(Option<&'a Rc<u8>>);

impl From<LockError> for LocalError<'_> {
    fn from(_: LockError) -> Self {
        Self(None)
    }
}

/// Implements only `Display`, and is neither `Send` nor `Sync`.
pub struct Key(pub Rc<Bare>);

impl Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("key")
    }
}

/// Pins the output of a future, and that it is `Send`.
pub fn yields<T>(_: impl Future<Output = T> + Send) {}

/// The same for a future that borrows nothing.
pub fn yields_owned<T>(_: impl Future<Output = T> + Send + 'static) {}

/// Pins only the output.
pub fn yields_locally<T>(_: impl Future<Output = T>) {}

/// Returns a function that borrows and is not `Send`, although its future is.
pub fn local_function<T>(local: &Rc<u8>, output: T) -> impl FnOnce() -> Ready<T> {
    move || {
        drop(local.clone());
        ready(output)
    }
}
