//! Which guards a waiting sibling waits for, for the detection of cycles.

use super::levels::LevelId;
use super::{Decision, Entrant, GuardId, Mode, Record, SiblingPlace};

/// The guards below a gate that keep a sibling waiting there.
#[derive(Clone, Copy, Hash)]
pub struct Blockers {
    gate: LevelId,
    /// Weaker guards are not in the way.
    weakest: Mode,
}

impl Record {
    /// Returns the guards that `entrant` has to wait for, if any.
    pub fn blockers_of(&self, entrant: Entrant) -> Option<Blockers> {
        let Decision::Wait(gate) = self.decide(entrant, &SiblingPlace::default()) else {
            return None;
        };
        // A reader waits for other readers only through a writer that is queued ahead of it.
        let weakest = match entrant.mode {
            Mode::Read if self.levels.has_writer_below(gate) => Mode::Write,
            Mode::Read | Mode::Write => Mode::Read,
        };
        Some(Blockers { gate, weakest })
    }

    /// Returns each set of blockers that includes `guard`, at the gates that have waiters.
    ///
    /// Such a gate writes or has a writer below it, so every later level descends from it.
    pub fn blockers_including(&self, guard: GuardId) -> Vec<Blockers> {
        let Some(guard) = self.guards.get(guard) else {
            return Vec::new();
        };
        let gates = self.gates.with_waiters().take_while(|gate| *gate < guard.level);
        let modes = [Mode::Read, Mode::Write].into_iter().filter(|mode| *mode <= guard.mode);
        let blockers = |gate| modes.clone().map(move |weakest| Blockers { gate, weakest });
        gates.flat_map(blockers).collect()
    }
}
