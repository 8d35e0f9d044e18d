//! The read/write lock: exclusion, writer progress and reader batching.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering::SeqCst};

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, random_duration, spawn_polled};
use futures_util::future::try_join_all;
use lockwright::Client;
use support::progress::Progress;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{MILLI, Result};

pub async fn allows_many_readers_or_one_writer(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let (readers, writers, last_write_token) =
        (AtomicU32::new(0), AtomicU32::new(0), AtomicI64::new(0));
    let (readers, writers, last_write_token) = (&readers, &writers, &last_write_token);
    let progress = &Progress::default();
    let tasks = (0..60).map(|n| {
        let rw = clients[n % 3].rw_lock("a");
        async move {
            for _ in 0..10 {
                if fastrand::u8(..4) == 0 {
                    let guard = rw.write().await?;
                    assert_eq!((writers.fetch_add(1, SeqCst), readers.load(SeqCst)), (0, 0));
                    assert!(
                        last_write_token.swap(guard.token(), SeqCst) < guard.token(),
                        "write tokens should increase"
                    );
                    sleep(random_duration(MILLI / 5)).await;
                    writers.fetch_sub(1, SeqCst);
                    guard.unlock().await?;
                } else {
                    let guard = rw.read().await?;
                    readers.fetch_add(1, SeqCst);
                    assert_eq!(writers.load(SeqCst), 0);
                    assert!(
                        last_write_token.load(SeqCst) < guard.token(),
                        "a read token should exceed all earlier write tokens"
                    );
                    sleep(random_duration(MILLI / 5)).await;
                    readers.fetch_sub(1, SeqCst);
                    guard.unlock().await?;
                }
                progress.advance();
            }
            anyhow::Ok(())
        }
    });
    progress.watch(try_join_all(tasks)).await?;
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

pub async fn readers_do_not_starve_a_writer(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let read = one.rw_lock("a").read();
    let both = tokio::join!(read.try_lock(), read.try_lock());
    assert!(
        both.0?.is_some() && both.1?.is_some(),
        "concurrent reads should both succeed"
    );
    let readers = (0..8).map(|_| {
        let read = one.rw_lock("a").read();
        tokio::spawn(async move {
            loop {
                let _guard = read.lock().await.expect("the request should succeed");
                sleep(random_duration(2 * MILLI)).await;
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    for _ in 0..20 {
        with_timeout("the lock", other.rw_lock("a").write().lock())
            .await?
            .unlock()
            .await?;
    }
    readers.iter().for_each(|reader| reader.abort());
    Ok(())
}

/// Readers can join a contended hold only for 10 ms, which a stall can use up. So this repeats until
/// it sees a batch. Without batching, it would see a single reader every time.
pub async fn readers_are_batched_between_writers(backend: &Backend) -> Result {
    let [readers, first, second] = backend.clients().await;
    for _ in 0..100 {
        let round = reads_between_two_writes(&readers, [&first, &second]);
        if with_timeout("a round of readers", round).await? >= 7 {
            return Ok(());
        }
    }
    panic!("no round had a batch of readers");
}

/// Queues 40 readers between two writers, and returns how many enter before the second.
async fn reads_between_two_writes(readers: &Client, writers: [&Client; 2]) -> Result<u32> {
    let first = writers[0].rw_lock("a").write().await?;
    let reads = Arc::new(AtomicU32::new(0));
    let read = |_| {
        let reads = reads.clone();
        readers.rw_lock("a").read().with(async move |_| {
            reads.fetch_add(1, SeqCst);
            sleep(10 * MILLI).await; // too long to pass the hold on from one reader to the next
        })
    };
    let all_reads = spawn_polled(try_join_all((0..40).map(read)));
    wait_for_waiters(writers[0], "a", 1).await;
    let count = async move |_| reads.load(SeqCst);
    let second = tokio::spawn(writers[1].rw_lock("a").write().with(count));
    wait_for_waiters(writers[0], "a", 2).await;

    first.unlock().await?;
    all_reads.await??;
    Ok(second.await??)
}
