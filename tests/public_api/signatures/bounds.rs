//! Types and functions with which the compile-time checks pin generic bounds.
#![allow(dead_code, reason = "the callers only have to compile")]

/// Implements no trait, so that a new bound on a type parameter fails to compile.
pub struct Bare;

/// Pins the output of a future, and that it is `Send`.
pub fn yields<T>(_: impl Future<Output = T> + Send) {}

/// The same for a future that borrows nothing.
pub fn yields_owned<T>(_: impl Future<Output = T> + Send + 'static) {}

/// Pins only the output.
pub fn yields_locally<T>(_: impl Future<Output = T>) {}
