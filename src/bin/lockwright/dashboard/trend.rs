//! The direction of a chart.

use serde::Serialize;

/// Two minutes of buckets.
const RECENT_BUCKETS: usize = 12;
const GROWING_ABOVE: f64 = 1.4;
const FALLING_BELOW: f64 = 0.7;

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Trend {
    Growing,
    Falling,
    Steady,
}

impl Trend {
    /// Compares the recent values with the earlier ones. A short history is split in half. The
    /// latest value must agree, because the page shows it beside the direction.
    pub fn of(values: &[f64]) -> Self {
        let recent_count = RECENT_BUCKETS.min(values.len() / 2);
        if recent_count == 0 {
            return Self::Steady;
        }
        let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
        let (earlier, recent) = values.split_at(values.len() - recent_count);
        let (earlier, recent) = (mean(earlier), mean(recent));
        let latest = values[values.len() - 1];
        if recent > GROWING_ABOVE * earlier && latest > earlier {
            Self::Growing
        } else if recent < FALLING_BELOW * earlier && latest < earlier {
            Self::Falling
        } else {
            Self::Steady
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Trend::{self, Falling, Growing, Steady};

    #[test]
    fn short_and_long_histories_have_a_direction() {
        let spike = [vec![10.0; 48], vec![20.0; 12]].concat();
        for (values, trend) in [
            (&[][..], Steady),
            (&[0.0, 0.0, 0.0], Steady),
            (&[10.0, 11.0, 9.0, 10.0], Steady),
            (&[1.0, 10.0, 100.0], Growing),
            (&[0.0, 0.0, 5.0, 9.0], Growing),
            (&[9.0, 5.0, 0.0, 0.0], Falling),
            (&[0.0, 0.0, 1.0, 0.0], Steady),
            (&[9.0, 9.0, 0.0, 10.0], Steady),
            (&spike, Growing),
        ] {
            assert_eq!(Trend::of(values), trend, "{values:?}");
        }
    }
}
