//! The holds under which a value may be cached.

use crate::engine::{Generation, GuardView};
use crate::locks::Guard;

/// A key's read lock, and the generation that its value would be cached in.
pub struct Protection {
    pub guard: Guard,
    /// `None` if the value cannot be cached.
    pub generation: Option<Generation>,
}

impl Protection {
    pub fn read(&self) -> &GuardView {
        self.guard.parts[0].view()
    }

    /// Returns `false` if either hold has ended, for example while the caller was not polled.
    pub fn is_intact(&self) -> bool {
        self.guard.is_held() && self.generation.as_ref().is_some_and(Generation::is_current)
    }
}
