//! A transaction that a task rolls back when it is dropped, for libraries that cannot be left to do so.

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tracing::{Instrument, Span};

use crate::runtime::Carried;

#[derive(Debug)]
pub struct RollbackOnDrop<T: Send + 'static> {
    /// Taken by the commit or the rollback.
    open: Option<T>,
    rollback: fn(T) -> BoxFuture<'static, ()>,
    runtime: Handle,
    span: Span,
    carried: Carried,
}

impl<T: Send + 'static> RollbackOnDrop<T> {
    pub fn new(transaction: T, rollback: fn(T) -> BoxFuture<'static, ()>) -> Self {
        Self {
            open: Some(transaction),
            rollback,
            runtime: Handle::current(),
            span: Span::current(),
            carried: Carried::current(),
        }
    }

    pub fn get(&self) -> &T {
        self.open.as_ref().expect("the transaction is open")
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.open.as_mut().expect("the transaction is open")
    }

    /// Leaves it to the caller to end the transaction.
    pub fn into_inner(mut self) -> T {
        self.open.take().expect("the transaction is open")
    }
}

impl<T: Send + 'static> Drop for RollbackOnDrop<T> {
    fn drop(&mut self) {
        if let Some(open) = self.open.take() {
            // Called within the task, because a panic here could abort the process.
            let rollback = self.rollback;
            let rollback = self.carried.clone().scope(async move { rollback(open).await });
            self.runtime.spawn(rollback.instrument(self.span.clone()));
        }
    }
}
