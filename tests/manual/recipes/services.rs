//! The recipes for request handlers and consumers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use lockwright::{Client, LockError};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::hosts;

extracted!("docs/recipes.md", spawn_in_order, submit);
extracted!("src/locks/fail_fast.rs", warm_up);

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_a_key_keep_their_order() -> Result<()> {
    let client = hosts().await?.remove(0);
    let handled = Arc::new(Mutex::new([const { Vec::new() }; 3]));
    let log = handled.clone();
    // A worker polls the task that it has spawned last first, which is what breaks the order.
    let consumer = tokio::spawn(async move {
        let (mut latest, mut tasks) = (HashMap::new(), Vec::new());
        for number in 0..600 {
            let log = log.clone();
            let job = async move {
                log.lock().unwrap()[number % 3].push(number);
                ensure!(number != 100, "a failure does not hold up the rest");
                Ok(())
            };
            tasks.push(spawn_in_order(
                &client,
                &mut latest,
                &format!("{}", number % 3),
                job,
            ));
            if number % 10 == 9 {
                tokio::task::yield_now().await;
            }
        }
        tasks
    });
    for (number, task) in consumer.await?.into_iter().enumerate() {
        assert_eq!(task.await?.is_ok(), number != 100);
    }
    let handled = handled.lock().unwrap();
    assert!(
        handled.iter().all(|it| it.len() == 200 && it.is_sorted()),
        "{handled:?}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn keys_run_concurrently_and_are_forgotten() -> Result<()> {
    let (client, started) = (hosts().await?.remove(0), Instant::now());
    let mut latest = HashMap::new();
    let job = || async {
        sleep(SECOND).await;
        Ok(())
    };
    for task in ["a", "b", "a", "c"].map(|key| spawn_in_order(&client, &mut latest, key, job())) {
        task.await??;
    }
    assert_eq!(started.elapsed().as_secs(), 2);
    spawn_in_order(&client, &mut latest, "d", job()).await??;
    assert_eq!(latest.len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failing_open_adds_no_delay() -> Result<()> {
    let (client, started) = (hosts().await?.remove(0), Instant::now());
    let (faults, runs) = (client.faults()?, Mutex::new(0));
    // The outage begins during the first run.
    let work = async || {
        faults.start_outage();
        *runs.lock().unwrap() += 1;
    };
    warm_up(&client, &work).await?;
    warm_up(&client, &work).await?;
    assert_eq!(
        (*runs.lock().unwrap(), started.elapsed().as_millis()),
        (2, 0)
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_keeps_its_place_after_its_caller_has_hung_up() -> Result<()> {
    let hosts = hosts().await?;
    let job = || async {
        sleep(10 * SECOND).await;
        Ok(())
    };
    let _others = hosts[1].semaphore("jobs:places", 100).weight(99).await?;
    assert!(timeout(SECOND, submit(&hosts[0], job())).await.is_err());
    let refusal = submit(&hosts[2], job()).await.unwrap_err();
    assert_eq!(refusal.to_string(), "the queue is full");
    sleep(10 * SECOND).await;
    submit(&hosts[2], job()).await
}
