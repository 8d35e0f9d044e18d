//! The lock script, joined from its files in `lua/lock/`.
//!
//! This file has no imports because the simulation includes it by path.

/// Source of the lock script. `lua/README.md` describes the files.
///
/// Order matters. A file sees only the functions of earlier files, and Redis re-creates every
/// function on each call, so uncontended requests return before the general rules are defined.
pub const LOCK_SCRIPT: &str = concat!(
    include_str!("../../../lua/lock/header.v5.lua"),
    include_str!("../../../lua/lock/includes/constants.v5.lua"),
    include_str!("../../../lua/lock/fast/lone.v5.lua"),
    include_str!("../../../lua/lock/includes/call.v5.lua"),
    include_str!("../../../lua/lock/includes/pubsub.v5.lua"),
    include_str!("../../../lua/lock/fast/read.v5.lua"),
    include_str!("../../../lua/lock/fast/acquire.v5.lua"),
    include_str!("../../../lua/lock/fast/release.v5.lua"),
    include_str!("../../../lua/lock/fast/run.v5.lua"),
    include_str!("../../../lua/lock/includes/hold.v5.lua"),
    include_str!("../../../lua/lock/includes/events.v5.lua"),
    include_str!("../../../lua/lock/includes/state.v5.lua"),
    include_str!("../../../lua/lock/includes/grant.v5.lua"),
    include_str!("../../../lua/lock/includes/queue.v5.lua"),
    include_str!("../../../lua/lock/includes/grace.v5.lua"),
    include_str!("../../../lua/lock/includes/handoff.v5.lua"),
    include_str!("../../../lua/lock/includes/readers.v5.lua"),
    include_str!("../../../lua/lock/operations/acquire.v5.lua"),
    include_str!("../../../lua/lock/operations/acquire_all.v5.lua"),
    include_str!("../../../lua/lock/operations/renew.v5.lua"),
    include_str!("../../../lua/lock/operations/release.v5.lua"),
    include_str!("../../../lua/lock/operations/transfer.v5.lua"),
    include_str!("../../../lua/lock/operations/resize.v5.lua"),
    include_str!("../../../lua/lock/dispatch.v5.lua"),
);
