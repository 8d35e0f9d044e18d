//! Keeping the locks of the enclosing calls, for work that cannot be cancelled with them.
//!
//! Each call is copied, with a second guard for each of its locks. Nested work copies only the calls
//! since the enclosing work began, and shares the rest, so a recursion takes linear memory.

use std::iter;
use std::sync::Arc;

use super::{Call, CallKind, CallStack, Frame};
use crate::engine::reentry::part::GuardPart;
use crate::engine::reentry::view::GuardView;

/// Guards that keep all locks of a stack held, and a stack through them.
pub struct PinnedStack {
    /// The only call that nested work does not share. `None` if there are no others.
    top: Option<Call>,
    locks: PinnedLocks,
}

/// The part of a [`PinnedStack`] that lasts until all nested work has ended.
#[derive(Clone, Default)]
pub struct PinnedLocks(Option<Arc<Segment>>);

/// The copies that one [`CallStack::pin`] has made.
pub struct Segment {
    // Dropped first, so that no callee mistakes the end of a guard for a loss.
    calls: Vec<Call>,
    guards: Vec<GuardPart>,
    outer: PinnedLocks,
}

impl CallStack {
    /// Keeps every lock on this stack held. Guards that have ended are left out.
    pub fn pin(&self) -> PinnedStack {
        let (mut frames, mut outer) = (Vec::new(), PinnedLocks::default());
        for frame in self.iter() {
            let CallKind::Pinned(segment) = &frame.kind else {
                frames.push(frame);
                continue;
            };
            let pinned = PinnedLocks(frame.caller().and_then(|_| segment.upgrade()));
            if pinned.is_intact() {
                outer = pinned;
                break;
            }
        }
        let locks = outer.extend(&frames);
        let top = |segment| locks.stack().call_as([], CallKind::Pinned(Arc::downgrade(segment)));
        PinnedStack {
            top: locks.0.as_ref().map(top),
            locks,
        }
    }
}

impl PinnedStack {
    pub fn locks(&self) -> &PinnedLocks {
        &self.locks
    }

    pub fn stack(&self) -> CallStack {
        self.top.as_ref().map(Call::stack).unwrap_or_default()
    }
}

impl PinnedLocks {
    pub fn views(&self) -> impl Iterator<Item = &GuardView> {
        let segments = iter::successors(self.0.as_deref(), |segment| segment.outer.0.as_deref());
        segments.flat_map(|segment| &segment.guards).map(GuardPart::view)
    }

    fn stack(&self) -> CallStack {
        let top = self.0.as_ref().and_then(|segment| segment.calls.last());
        top.map(Call::stack).unwrap_or_default()
    }

    /// Returns whether a new copy would be the same. A guard can end early, as at its `max_hold`.
    fn is_intact(&self) -> bool {
        self.0.is_some() && !self.views().any(GuardView::has_ended)
    }

    /// Adds copies of `frames`, of which the innermost comes first.
    fn extend(self, frames: &[&Frame]) -> Self {
        if frames.is_empty() {
            return self;
        }
        let (mut calls, mut guards, mut stack) = (Vec::new(), Vec::new(), self.stack());
        for frame in frames.iter().rev() {
            let start = guards.len();
            guards.extend(frame.views.iter().filter_map(GuardPart::share));
            let views = guards[start..].iter().map(GuardPart::view).cloned();
            let call = stack.call_as(views, frame.kind.clone());
            stack = call.stack();
            calls.push(call);
        }
        Self(Some(Arc::new(Segment {
            calls,
            guards,
            outer: self,
        })))
    }
}

impl Drop for PinnedLocks {
    /// Iterates, because work that outlives all its callers drops their segments too.
    fn drop(&mut self) {
        while let Some(mut segment) = self.0.take().and_then(Arc::into_inner) {
            self.0 = segment.outer.0.take();
        }
    }
}
