//! The lock script, joined from its files in `lua/lock/`.
//!
//! This file has no imports because the simulation includes it by path.

/// Source of the lock script. `lua/README.md` describes the files.
///
/// Order matters. A file sees only the functions of earlier files, and Redis re-creates every
/// function on each call, so uncontended requests return before the general rules are defined.
pub const LOCK_SCRIPT: &str = concat!(
    include_str!("../../../lua/lock/header.v6.lua"),
    include_str!("../../../lua/lock/includes/constants.v6.lua"),
    include_str!("../../../lua/lock/fast/lone.v6.lua"),
    include_str!("../../../lua/lock/includes/call.v6.lua"),
    include_str!("../../../lua/lock/includes/pubsub.v6.lua"),
    include_str!("../../../lua/lock/fast/read.v6.lua"),
    include_str!("../../../lua/lock/fast/acquire.v6.lua"),
    include_str!("../../../lua/lock/fast/release.v6.lua"),
    include_str!("../../../lua/lock/fast/run.v6.lua"),
    include_str!("../../../lua/lock/includes/hold.v6.lua"),
    include_str!("../../../lua/lock/includes/events.v6.lua"),
    include_str!("../../../lua/lock/includes/state.v6.lua"),
    include_str!("../../../lua/lock/includes/grant.v6.lua"),
    include_str!("../../../lua/lock/includes/queue.v6.lua"),
    include_str!("../../../lua/lock/includes/grace.v6.lua"),
    include_str!("../../../lua/lock/includes/handoff.v6.lua"),
    include_str!("../../../lua/lock/includes/readers.v6.lua"),
    include_str!("../../../lua/lock/operations/acquire.v6.lua"),
    include_str!("../../../lua/lock/operations/acquire_all.v6.lua"),
    include_str!("../../../lua/lock/operations/renew.v6.lua"),
    include_str!("../../../lua/lock/operations/release.v6.lua"),
    include_str!("../../../lua/lock/operations/transfer.v6.lua"),
    include_str!("../../../lua/lock/operations/resize.v6.lua"),
    include_str!("../../../lua/lock/dispatch.v6.lua"),
);
