//! Signatures, with the weakest bounds that callers can rely on.
#![allow(dead_code, reason = "these functions only have to compile")]

use std::collections::HashMap;
use std::future::Ready;
use std::rc::Rc;

use lockwright::{Cache, Held, Lock};

use super::*;

/// Implements no trait but the automatic ones.
struct Bare;

struct AppError;

impl From<LockError> for AppError {
    fn from(_: LockError) -> Self {
        Self
    }
}

type Work = fn(Held) -> Ready<Result<Bare, AppError>>;
type Load = fn(Vec<String>) -> Ready<Result<Vec<(String, Bare)>, Bare>>;

fn _functions() {
    let _: fn(Duration) -> Result<SystemTime, LockError> = current_slot;
    let _: fn() -> CallPath = CallPath::empty;
    let _: fn(&LoadError<Bare>) -> bool = LoadError::is_retryable;
    let _: fn(&Cache<Bare>, &str) -> Option<Arc<Bare>> = Cache::get_if_cached;
}

fn _futures(lock: &Lock, cache: &Cache<Bare>, work: Work, load: Load) {
    type Found = Result<HashMap<String, Arc<Bare>>, LoadError<Bare>>;
    drop(owned::<Result<Option<Bare>, AppError>>(lock.try_call(work)));
    drop(send::<Found>(cache.get_many_with(["a"], load)));
    drop(send::<Found>(
        cache.get_many_with(vec![String::new()], load),
    ));
    drop(send::<Result<(), LockError>>(cache.clear_everywhere()));
}

/// Work can borrow, move its captures out, and need not be `Send`.
async fn _local_work(lock: &Lock, borrowed: &mut u8, moved: Rc<Bare>) -> Result<(), AppError> {
    let moved: Rc<Bare> = CallPath::empty().sync_scope(|| moved);
    let work = async |_| {
        *borrowed += 1;
        Ok::<_, AppError>(moved)
    };
    lock.try_call(work).await.map(drop)
}
