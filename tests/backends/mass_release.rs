//! Releases thousands of locks that one client waits for, at any speed of the machine.

use lockwright::Guard;

use crate::Result;

/// Every handoff costs the waiting client a request, and it refuses a grant that has spent most of
/// a lease behind its other requests.
const GROUP_SIZE: usize = 250;

/// Drops the guards in groups. Before the next group, awaits `handoff` once for each dropped guard.
pub async fn release_in_groups(
    mut guards: Vec<Guard>,
    mut handoff: impl AsyncFnMut() -> Result,
) -> Result {
    while !guards.is_empty() {
        let count = guards.len().min(GROUP_SIZE);
        guards.truncate(guards.len() - count);
        for _ in 0..count {
            handoff().await?;
        }
    }
    Ok(())
}
