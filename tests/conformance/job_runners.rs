//! `spawn_every` and `spawn_loop`. `tests/engine` has the rules of their loop.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use anyhow::ensure;
use client_support::clients::wait_until_no_locks;
use client_support::harness::Backend;
use lockwright::{Client, Held};
use support::time::with_timeout;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

use crate::{MILLI, Result};

pub async fn schedule_runs_each_time_once_through_a_failure(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let ((sender, mut runs), has_failed) = (unbounded_channel(), Arc::new(AtomicBool::new(false)));
    let mut runners = Vec::new();
    for client in &clients {
        let (lock, sender, has_failed) = (client.lock("a"), sender.clone(), has_failed.clone());
        runners.push(client.lock("a").spawn_every(200 * MILLI, move |_, time| {
            let (sender, has_failed) = (sender.clone(), has_failed.clone());
            lock.call_to_completion(move |_| async move {
                ensure!(has_failed.swap(true, SeqCst), "a blip");
                Ok(sender.send(time)?)
            })
        })?);
    }
    drop(sender);
    let mut times = Vec::new();
    // Each host has to continue what the others have left.
    for runner in runners {
        while let Ok(time) = runs.try_recv() {
            times.push(time);
        }
        for _ in 0..2 {
            times.extend(with_timeout("a run", runs.recv()).await);
        }
        with_timeout("the stop", runner.stop()).await;
    }
    while let Some(time) = runs.recv().await {
        times.push(time);
    }
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
    let latest = times.last().expect("a run").duration_since(UNIX_EPOCH)?.as_millis();
    assert_eq!(
        clients[0].fenced("a:slot").peek().await?,
        Some(format!("completed {latest}"))
    );
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

pub async fn new_host_continues_a_failed_time(backend: &Backend) -> Result {
    let clients: [Client; 2] = backend.clients().await;
    let ((sender, mut runs), time) = (unbounded_channel(), Arc::new(OnceLock::new()));
    for (client, result) in clients.iter().zip([Err("a bug"), Ok(())]) {
        // The only time follows the first host's start, and precedes the second's.
        let (time, sender) = (time.clone(), sender.clone());
        let next =
            move |after| Some(*time.get_or_init(|| after + 50 * MILLI)).filter(|it| *it > after);
        let runner = client.lock("a").spawn_at(next, move |_, _| {
            let _ = sender.send(result);
            ready(result)
        })?;
        with_timeout("a run", async {
            while runs.recv().await != Some(result) {}
        })
        .await;
        with_timeout("the stop", runner.stop()).await;
    }
    let millis = time.get().expect("a time").duration_since(UNIX_EPOCH)?.as_millis();
    assert_eq!(
        clients[0].fenced("a:slot").peek().await?,
        Some(format!("completed {millis}"))
    );
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

pub async fn queue_runs_on_one_host_at_a_time(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let ((sender, mut runs), is_running) = (unbounded_channel(), Arc::new(AtomicBool::new(false)));
    let mut runners = Vec::new();
    for (host, client) in clients.iter().enumerate() {
        let (sender, is_running) = (sender.clone(), is_running.clone());
        runners.push(
            client.fair_lock("a").spawn_loop(10 * MILLI, move |_: Held| {
                let (sender, is_running) = (sender.clone(), is_running.clone());
                async move {
                    let has_overlapped = is_running.swap(true, SeqCst);
                    sleep(5 * MILLI).await;
                    is_running.store(false, SeqCst);
                    sender.send((host, has_overlapped)).map(|()| true)
                }
            })?,
        );
    }
    let (mut hosts, mut count) = (BTreeSet::new(), 0);
    with_timeout("a run on each host", async {
        while hosts.len() < 3 || count < 9 {
            let (host, has_overlapped) = runs.recv().await.expect("a run");
            assert!(!has_overlapped);
            hosts.insert(host);
            count += 1;
        }
    })
    .await;
    for runner in runners {
        with_timeout("the stop", runner.stop()).await;
    }
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}
