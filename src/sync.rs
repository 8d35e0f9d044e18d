//! Helpers for the standard library's synchronization primitives.
//!
//! The tests of races between threads replace this module, and switch threads wherever it is used. So
//! `protocol` and the layers from `engine` to `jobs` take every lock and every atomic through it.

pub use std::sync::atomic;
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub trait MutexExt<T> {
    /// Locks the mutex, ignoring poisoning. The crate's critical sections run no user code, and
    /// many run in destructors, where a second panic would abort the process.
    fn lock_unpoisoned(&self) -> MutexGuard<'_, T>;
}

/// Like [`MutexExt`].
pub trait RwLockExt<T> {
    fn read_unpoisoned(&self) -> RwLockReadGuard<'_, T>;
    fn write_unpoisoned(&self) -> RwLockWriteGuard<'_, T>;
}

impl<T> MutexExt<T> for Mutex<T> {
    fn lock_unpoisoned(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> RwLockExt<T> for RwLock<T> {
    fn read_unpoisoned(&self) -> RwLockReadGuard<'_, T> {
        self.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_unpoisoned(&self) -> RwLockWriteGuard<'_, T> {
        self.write().unwrap_or_else(PoisonError::into_inner)
    }
}
