//! A whole client's scheduled job, while the wall clock steps. Only a unit test can set that clock.

use std::future::ready;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

use crate::Client;
use crate::jobs::runner::wall_clock::simulate;

const HOUR: Duration = Duration::from_secs(3600);

/// Otherwise the host would record tomorrow's time, and every host would skip the job until then.
#[tokio::test(start_paused = true)]
async fn time_that_was_due_is_not_run_after_the_clock_steps_back() -> anyhow::Result<()> {
    for busy in ["job:runner", "job"] {
        let client = Client::connect("memory://").await?;
        let (guard, (sender, mut runs)) = (client.lock(busy).await?, unbounded_channel());
        simulate(UNIX_EPOCH + 124 * HOUR - HOUR / 2);
        let _runner = client.lock("job").spawn_every(HOUR, move |_, at| ready(sender.send(at)))?;
        sleep(HOUR).await;
        simulate(UNIX_EPOCH + 100 * HOUR + HOUR / 2);
        drop(guard);
        assert_eq!(runs.recv().await, Some(UNIX_EPOCH + 101 * HOUR), "{busy}");
        client.close().await;
    }
    Ok(())
}
