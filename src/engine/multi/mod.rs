//! Acquires all or any of several lock names, on top of the single-name entry points.

mod all;
mod any;
mod partial;
mod resume;
mod tokens;

pub use all::acquire_all;
pub use any::acquire_any;
pub use partial::Complete;
pub use resume::{KeptName, resume};
#[cfg(feature = "cli")]
pub use tokens::unify_tokens;

/// Bounds the load that one large multi-lock puts on the backend.
pub const MAX_CONCURRENT_REQUESTS: usize = 64;
