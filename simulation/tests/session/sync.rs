//! Replaces the library's `sync` module, so that a race can switch threads before each access to shared
//! state. Outside a race, it behaves like the original.

use std::sync::{
    Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError, TryLockResult,
};

use crate::threads::scheduler;

pub trait MutexExt<T> {
    fn lock_unpoisoned(&self) -> MutexGuard<'_, T>;
}

pub trait RwLockExt<T> {
    fn read_unpoisoned(&self) -> RwLockReadGuard<'_, T>;
    fn write_unpoisoned(&self) -> RwLockWriteGuard<'_, T>;
}

impl<T> MutexExt<T> for Mutex<T> {
    fn lock_unpoisoned(&self) -> MutexGuard<'_, T> {
        acquire(|| self.try_lock())
    }
}

impl<T> RwLockExt<T> for RwLock<T> {
    fn read_unpoisoned(&self) -> RwLockReadGuard<'_, T> {
        acquire(|| self.try_read())
    }

    fn write_unpoisoned(&self) -> RwLockWriteGuard<'_, T> {
        acquire(|| self.try_write())
    }
}

fn acquire<Guard>(try_lock: impl Fn() -> TryLockResult<Guard>) -> Guard {
    scheduler::step();
    loop {
        match try_lock() {
            Ok(guard) => return guard,
            Err(TryLockError::Poisoned(error)) => return error.into_inner(),
            Err(TryLockError::WouldBlock) => scheduler::blocked(),
        }
    }
}

pub mod atomic {
    pub use std::sync::atomic::Ordering;

    macro_rules! atomics {
        ($($name:ident($value:ty)),*) => {$(
            #[derive(Default, Debug)]
            pub struct $name(std::sync::atomic::$name);

            impl $name {
                #[allow(dead_code, reason = "some are only created by `default`")]
                pub const fn new(value: $value) -> Self {
                    Self(std::sync::atomic::$name::new(value))
                }
            }

            impl std::ops::Deref for $name {
                type Target = std::sync::atomic::$name;

                fn deref(&self) -> &Self::Target {
                    super::scheduler::step();
                    &self.0
                }
            }
        )*};
    }

    atomics!(
        AtomicBool(bool),
        AtomicI64(i64),
        AtomicU8(u8),
        AtomicU32(u32),
        AtomicU64(u64),
        AtomicUsize(usize)
    );
}
