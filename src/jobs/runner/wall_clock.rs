//! The clock that schedules follow.

use std::time::{Duration, Instant, SystemTime};

use crate::jobs::slot::SlotTime;

/// A thread that is preempted between its readings of the clocks reads them again, because the delay would
/// count toward the difference between them.
const MAX_READING_TIME: Duration = Duration::from_micros(500);

#[cfg(test)]
thread_local! {
    static SIMULATED: std::cell::Cell<Option<(tokio::time::Instant, SystemTime)>> =
        const { std::cell::Cell::new(None) };
}

/// Sets this thread's clock, which then follows only tokio's, so that a seed replays exactly.
#[cfg(test)]
pub fn simulate(time: SystemTime) {
    SIMULATED.set(Some((tokio::time::Instant::now(), time)));
}

/// Reads the wall clock. If a test has paused tokio's clock, this advances with that instead.
pub(super) fn now() -> SlotTime {
    SlotTime::new(read()).unwrap_or(SlotTime::EPOCH)
}

/// Tokio cannot be asked whether its clock is paused. But its clock is the system's monotonic one until a
/// test pauses it, so a reading of it then lies between two readings of the system's. If it does not, the
/// difference is how far the test has moved tokio's clock, and the wall clock is moved by as much.
fn read() -> SystemTime {
    #[cfg(test)]
    if let Some((set_at, time)) = SIMULATED.get() {
        return time + set_at.elapsed();
    }
    loop {
        let before = Instant::now();
        let (wall, tokio) = (SystemTime::now(), tokio::time::Instant::now().into_std());
        let after = Instant::now();
        if (before..=after).contains(&tokio) {
            return wall;
        }
        if after - before <= MAX_READING_TIME {
            return wall + tokio.saturating_duration_since(after)
                - after.saturating_duration_since(tokio);
        }
    }
}
