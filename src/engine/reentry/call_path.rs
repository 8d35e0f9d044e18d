//! The task-local list of locks that the enclosing `with` calls hold.

use std::iter;
use std::sync::Arc;

use super::guard_part::{GuardPart, Level};

tokio::task_local! {
    static CURRENT: CallPath;
}

#[derive(Clone, Default)]
pub struct CallPath(Option<Arc<Frame>>);

struct Frame {
    level: Arc<Level>,
    caller: CallPath,
}

impl CallPath {
    /// Returns the caller's path, extended by those `parts` that can be re-entered.
    pub fn extended_by<'a>(parts: impl IntoIterator<Item = &'a GuardPart>) -> Self {
        let current = CURRENT.try_with(Self::clone).unwrap_or_default();
        parts
            .into_iter()
            .filter_map(GuardPart::level)
            .fold(current, |caller, level| {
                Self(Some(Arc::new(Frame {
                    level: level.clone(),
                    caller,
                })))
            })
    }

    /// Makes this the current path while `work` runs.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }

    /// Returns the innermost level on the current path that satisfies `predicate`.
    pub(in crate::engine) fn find(predicate: impl Fn(&Level) -> bool) -> Option<Arc<Level>> {
        let search = |path: &Self| {
            iter::successors(path.0.as_ref(), |frame| frame.caller.0.as_ref())
                .find(|frame| predicate(&frame.level))
                .map(|frame| frame.level.clone())
        };
        CURRENT.try_with(search).ok().flatten()
    }
}

impl Drop for CallPath {
    /// Iterates, because a multi-lock adds enough frames to overflow the stack.
    fn drop(&mut self) {
        while let Some(mut frame) = self.0.take().and_then(Arc::into_inner) {
            self.0 = frame.caller.0.take();
        }
    }
}
