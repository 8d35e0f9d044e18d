//! Signatures, with the weakest bounds that callers can rely on.
#![allow(dead_code, reason = "these functions only have to compile")]

use std::future::Ready;
use std::rc::Rc;

use lockwright::Held;

use super::*;

/// Implements no trait but the automatic ones.
struct Bare;

struct AppError;

impl From<LockError> for AppError {
    fn from(_: LockError) -> Self {
        Self
    }
}

type Outcome = Result<Bare, AppError>;
type Work = fn(Held) -> Ready<Outcome>;

fn _future(guard: Guard, work: Work) {
    drop(owned::<Outcome>(
        guard.call::<Work, Ready<Outcome>, Bare, AppError>(work),
    ));
}

/// Work can borrow, move its captures out, and need not be `Send`.
async fn _local_work(guard: Guard, borrowed: &mut u8, moved: Rc<Bare>) -> Result<(), AppError> {
    let work = async |_| {
        *borrowed += 1;
        Ok::<_, AppError>(moved)
    };
    guard.call(work).await.map(drop)
}
