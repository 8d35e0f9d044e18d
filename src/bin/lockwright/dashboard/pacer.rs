//! Limits the load that repeated scans put on the backend.

use std::time::Duration;

/// Makes the pause after a scan a multiple of what a scan costs.
///
/// A scan that waits out an outage is slow without being costly. So the cost is the duration of the
/// faster of the last two scans.
pub struct Pacer {
    factor: u32,
    previous: Option<Duration>,
}

impl Pacer {
    pub fn new(factor: u32) -> Self {
        Self {
            factor,
            previous: None,
        }
    }

    pub fn pause_after(&mut self, scan: Duration) -> Duration {
        let previous = self.previous.replace(scan).unwrap_or(scan);
        self.factor * scan.min(previous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeatedly_slow_scans_lengthen_the_pause() {
        let mut pacer = Pacer::new(20);
        let scans = [5, 1900, 5, 1000, 1000].map(Duration::from_millis);
        let pauses = scans.map(|scan| pacer.pause_after(scan).as_millis());
        assert_eq!(pauses, [100, 100, 100, 100, 20_000]);
    }
}
