//! The lock script, joined from its files in `lua/lock/`.
//!
//! This file has no imports because the simulation includes it by path.

/// Source of the lock script. `lua/README.md` describes the files.
///
/// Order matters. A file sees only the functions of earlier files, and Redis re-creates every
/// function on each call, so uncontended requests return before the general rules are defined.
pub const LOCK_SCRIPT: &str = concat!(
    include_str!("../../../lua/lock/header.v4.lua"),
    include_str!("../../../lua/lock/includes/constants.v4.lua"),
    include_str!("../../../lua/lock/fast/lone.v4.lua"),
    include_str!("../../../lua/lock/includes/call.v4.lua"),
    include_str!("../../../lua/lock/includes/pubsub.v4.lua"),
    include_str!("../../../lua/lock/fast/read.v4.lua"),
    include_str!("../../../lua/lock/fast/acquire.v4.lua"),
    include_str!("../../../lua/lock/fast/release.v4.lua"),
    include_str!("../../../lua/lock/fast/run.v4.lua"),
    include_str!("../../../lua/lock/includes/hold.v4.lua"),
    include_str!("../../../lua/lock/includes/events.v4.lua"),
    include_str!("../../../lua/lock/includes/state.v4.lua"),
    include_str!("../../../lua/lock/includes/grant.v4.lua"),
    include_str!("../../../lua/lock/includes/queue.v4.lua"),
    include_str!("../../../lua/lock/includes/grace.v4.lua"),
    include_str!("../../../lua/lock/includes/handoff.v4.lua"),
    include_str!("../../../lua/lock/includes/readers.v4.lua"),
    include_str!("../../../lua/lock/operations/acquire.v4.lua"),
    include_str!("../../../lua/lock/operations/acquire_all.v4.lua"),
    include_str!("../../../lua/lock/operations/renew.v4.lua"),
    include_str!("../../../lua/lock/operations/release.v4.lua"),
    include_str!("../../../lua/lock/operations/transfer.v4.lua"),
    include_str!("../../../lua/lock/operations/resize.v4.lua"),
    include_str!("../../../lua/lock/dispatch.v4.lua"),
);
