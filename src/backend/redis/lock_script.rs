//! The lock script, joined from its files in `lua/lock/`.
//!
//! This file has no imports because the simulation includes it by path.

/// Source of the lock script. `lua/README.md` describes the files.
///
/// Order matters. A file sees only the functions of earlier files, and Redis re-creates every
/// function on each call, so uncontended requests return before the general rules are defined.
pub const LOCK_SCRIPT: &str = concat!(
    include_str!("../../../lua/lock/header.v3.lua"),
    include_str!("../../../lua/lock/shortcuts/lone_release.v3.lua"),
    include_str!("../../../lua/lock/includes/call.v3.lua"),
    include_str!("../../../lua/lock/shortcuts/acquire.v3.lua"),
    include_str!("../../../lua/lock/shortcuts/release.v3.lua"),
    include_str!("../../../lua/lock/shortcuts/run.v3.lua"),
    include_str!("../../../lua/lock/includes/hold.v3.lua"),
    include_str!("../../../lua/lock/includes/events.v3.lua"),
    include_str!("../../../lua/lock/includes/state.v3.lua"),
    include_str!("../../../lua/lock/includes/grant.v3.lua"),
    include_str!("../../../lua/lock/includes/queue.v3.lua"),
    include_str!("../../../lua/lock/includes/grace.v3.lua"),
    include_str!("../../../lua/lock/includes/handoff.v3.lua"),
    include_str!("../../../lua/lock/includes/readers.v3.lua"),
    include_str!("../../../lua/lock/operations/acquire.v3.lua"),
    include_str!("../../../lua/lock/operations/acquire_all.v3.lua"),
    include_str!("../../../lua/lock/operations/renew.v3.lua"),
    include_str!("../../../lua/lock/operations/release.v3.lua"),
    include_str!("../../../lua/lock/operations/transfer.v3.lua"),
    include_str!("../../../lua/lock/operations/resize.v3.lua"),
    include_str!("../../../lua/lock/dispatch.v3.lua"),
);
