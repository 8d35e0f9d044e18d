//! Measures and rates the latency of requests and handoffs.

use std::time::Duration;

use lockwright::cli_support::backend_name;
use tokio::time::Instant;

use super::finding::Finding;
use super::self_test::{Result, SelfTest, with_timeout};

const MIN_SAMPLES: usize = 3;
const MAX_SAMPLES: usize = 21;
const SAMPLING_TIME: Duration = Duration::from_secs(3);
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(20);
const SLOW_WAKEUP: Duration = Duration::from_millis(50);
/// A waiter that receives no notification finds out at its next recheck, after 1.5 s.
const MISSED_WAKEUP: Duration = Duration::from_millis(750);

struct Latency {
    round_trip: Duration,
    uncontended: Duration,
    handoff: Duration,
}

/// Whether a healthy deployment of the backend delivers notifications.
#[derive(Clone, Copy)]
enum Notifications {
    Always,
    /// PostgreSQL is supported behind a transaction pooler, where waiters poll.
    UnlessPooled,
}

pub async fn check(test: SelfTest<'_>) -> Finding {
    let started = Instant::now();
    let mut samples = Vec::new();
    while samples.len() < MIN_SAMPLES
        || (samples.len() < MAX_SAMPLES && started.elapsed() < SAMPLING_TIME)
    {
        match with_timeout(measure(&test)).await {
            Ok(sample) => samples.push(sample),
            Err(error) => return Finding::fail(format!("latency: {error}")),
        }
    }
    let mut median = |field: fn(&Latency) -> Duration| {
        samples.sort_by_key(field);
        field(&samples[samples.len() / 2])
    };
    let latency = Latency {
        round_trip: median(|sample| sample.round_trip),
        uncontended: median(|sample| sample.uncontended),
        handoff: median(|sample| sample.handoff),
    };
    let notifications = if backend_name(test.holder).starts_with("PostgreSQL") {
        Notifications::UnlessPooled
    } else {
        Notifications::Always
    };
    rate(&latency, notifications)
}

async fn measure(test: &SelfTest<'_>) -> Result<Latency> {
    let started = Instant::now();
    test.holder.inspect(&test.name).await?;
    let round_trip = started.elapsed();

    let started = Instant::now();
    test.holder.lock(&test.name).await?.unlock().await?;
    let uncontended = started.elapsed();

    let handoff = test.handoff().await?;
    Ok(Latency {
        round_trip,
        uncontended,
        handoff,
    })
}

fn rate(latency: &Latency, notifications: Notifications) -> Finding {
    let summary = format!(
        "latency: round trip {:.1?}, uncontended lock and unlock {:.1?}, handoff {:.1?}",
        latency.round_trip, latency.uncontended, latency.handoff
    );
    // A handoff is a release and an acquire. The rest is the time it took to wake the waiter.
    let wakeup = latency.handoff.saturating_sub(latency.uncontended);
    if wakeup >= MISSED_WAKEUP {
        match notifications {
            Notifications::Always => Finding::fail(
                summary + " (waiters are not notified: check pub/sub on the server and any proxy)",
            ),
            Notifications::UnlessPooled => Finding::warn(
                summary
                    + " (waiters are not notified: a transaction pooler is busy, \
                       or the URL sets pgbouncer=false behind one)",
            ),
        }
    } else if latency.round_trip >= SLOW_ROUND_TRIP {
        Finding::warn(summary + " (run clients closer to the backend)")
    } else if wakeup >= SLOW_WAKEUP {
        Finding::warn(summary + " (waiters wake slowly: the backend is busy, or they are polling)")
    } else {
        Finding::pass(summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Status;

    #[test]
    fn missed_notification_is_a_failure_unless_a_pooler_can_explain_it() {
        use Notifications::{Always, UnlessPooled};
        for (round_trip, handoff, notifications, status) in [
            (1, 2, Always, Status::Ok),
            (1, 100, Always, Status::Warning),
            (400, 900, Always, Status::Warning),
            (1, 1500, Always, Status::Failure),
            (1, 2, UnlessPooled, Status::Ok),
            (1, 1500, UnlessPooled, Status::Warning),
        ] {
            let latency = Latency {
                round_trip: Duration::from_millis(round_trip),
                uncontended: Duration::from_millis(2 * round_trip),
                handoff: Duration::from_millis(handoff),
            };
            let finding = rate(&latency, notifications);
            assert_eq!(finding.status, status, "{finding}");
        }
    }
}
