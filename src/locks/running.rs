//! Notices that work under a write lock has not run to its end, while its `COMMIT` may be on its way.

use super::guard::Guard;
use crate::engine::invalidate_later;
use crate::protocol::Kind;

/// Dropping this before [`finish`](Self::finish) invalidates the guard's write locks once more.
pub struct RunningWork<'a>(Option<&'a Guard>);

impl<'a> RunningWork<'a> {
    pub fn new(guard: &'a Guard) -> Self {
        Self(Some(guard))
    }

    pub fn finish(&mut self) {
        self.0 = None;
    }
}

impl Drop for RunningWork<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(guard) = self.0 {
            on_cancelled(guard);
        }
    }
}

/// A re-entry counts too, because its caller can release the lock at once.
#[cold]
fn on_cancelled(guard: &Guard) {
    for (part, entry) in guard.parts.iter().zip(&guard.entries) {
        if part.view().kind == Kind::Write {
            invalidate_later(entry.session(), &entry.name);
        }
    }
}
