//! The lock script, joined from its files in `lua/lock/`.
//!
//! This file has no imports because the simulation includes it by path.

/// Source of the lock script. `lua/README.md` describes the files.
///
/// Order matters. A file sees only the functions of earlier files, and Redis re-creates every
/// function on each call, so uncontended requests return before the general rules are defined.
pub const LOCK_SCRIPT: &str = concat!(
    include_str!("../../../lua/lock/header.v7.lua"),
    include_str!("../../../lua/lock/includes/constants.v7.lua"),
    include_str!("../../../lua/lock/fast/lone.v7.lua"),
    include_str!("../../../lua/lock/includes/call.v7.lua"),
    include_str!("../../../lua/lock/includes/pubsub.v7.lua"),
    include_str!("../../../lua/lock/includes/receipt.v7.lua"),
    include_str!("../../../lua/lock/fast/read.v7.lua"),
    include_str!("../../../lua/lock/fast/acquire.v7.lua"),
    include_str!("../../../lua/lock/fast/release.v7.lua"),
    include_str!("../../../lua/lock/fast/run.v7.lua"),
    include_str!("../../../lua/lock/includes/hold.v7.lua"),
    include_str!("../../../lua/lock/includes/events.v7.lua"),
    include_str!("../../../lua/lock/includes/state.v7.lua"),
    include_str!("../../../lua/lock/includes/grant.v7.lua"),
    include_str!("../../../lua/lock/includes/queue.v7.lua"),
    include_str!("../../../lua/lock/includes/grace.v7.lua"),
    include_str!("../../../lua/lock/includes/handoff.v7.lua"),
    include_str!("../../../lua/lock/includes/readers.v7.lua"),
    include_str!("../../../lua/lock/operations/acquire.v7.lua"),
    include_str!("../../../lua/lock/operations/acquire_all.v7.lua"),
    include_str!("../../../lua/lock/operations/renew.v7.lua"),
    include_str!("../../../lua/lock/operations/release.v7.lua"),
    include_str!("../../../lua/lock/operations/finish.v7.lua"),
    include_str!("../../../lua/lock/operations/transfer.v7.lua"),
    include_str!("../../../lua/lock/operations/resize.v7.lua"),
    include_str!("../../../lua/lock/dispatch.v7.lua"),
);
