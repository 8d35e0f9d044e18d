//! Holding the application's future, which can be large, and can contain further calls.
//!
//! Two limits apply to every method that takes one.
//!
//! **The stack.** A debug build copies a future to the stack at each move, and a future that wraps
//! another is at least as large. So work that passes through several layers is [`boxed`] first.
//! `tests/engine/large_work.rs` checks the sizes that the documentation of `Lock` promises.
//!
//! **The compiler's recursion limit.** To prove a future `Send`, rustc descends through every type that
//! it contains, and our layers would count at each nested call. But rustc checks what an `async` block
//! captures before what it awaits, and remembers the result. So the outermost block of a method captures
//! either the work's future or a [`ProveFirst`]. `tests/transaction/nested_calls.rs` pins the depths.
//!
//! # Code size
//!
//! The compiler generates an `async fn` again, with its drop glue, in every crate and codegen unit that
//! awaits it. `Box::pin` does not prevent that, because the type stays known. Without a boundary, an
//! application would compile the whole acquire path after each edit.
//!
//! A boundary is a function that is not generic and returns a `BoxFuture`, such as `Lock::acquire_boxed`
//! or `ReadLock::lock`. Its body is compiled once. Within the library, `.boxed()` at a call has much the
//! same effect. Both cost an allocation, so they stand where a future needs a box anyway, or off the path
//! of an uncontended cycle, a re-entry and a cache hit. For the same reason, tasks are boxed before they
//! are spawned, and most callers share the one `join_all` in `runtime/join.rs`.
//!
//! An uncontended cycle allocates 33 KB. Futures inside fred account for about 22 KB of that.

use std::marker::PhantomData;
use std::pin::Pin;

/// Makes rustc prove the auto traits of `Fut` before it descends into the future that captures this.
/// A struct would cost one more level.
pub(crate) type ProveFirst<Fut> = PhantomData<Fut>;

/// Boxes the future that `start` returns. Not inlined, so that its copy leaves the stack at once.
#[inline(never)]
pub(crate) fn boxed<Fut>(start: impl FnOnce() -> Fut) -> Pin<Box<Fut>> {
    Box::pin(start())
}

/// Takes the function that starts the work. It can own a large future, as `|_| future` does, so the
/// layers above it pass on a reference.
pub(crate) fn take<F>(start: &mut Option<F>) -> F {
    match start.take() {
        Some(start) => start,
        None => unreachable!("work starts only once"),
    }
}
