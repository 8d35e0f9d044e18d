//! Waiting siblings, futures that are no longer polled, and the deadlock warnings.

use std::cell::{Cell, RefCell};

use client_support::virtual_time::in_virtual_time;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use lockwright::{CallPath, Client, Owner};
use support::logs;
use tokio::time::{sleep, timeout};

use crate::{HOUR, MILLI, Result, SECOND, clients, poll_once};

pub fn warnings() -> Vec<String> {
    let mut lines = logs::thread_lines();
    lines.retain(|line| line.contains("possible deadlock"));
    lines
}

#[test]
fn siblings_take_turns_in_order_without_a_warning() -> Result {
    in_virtual_time(async {
        let (_collecting, [client]) = (logs::collect(), clients().await);
        let (lock, order) = (client.lock("a"), RefCell::new(Vec::new()));
        for hold in [10 * MILLI, 2 * SECOND] {
            let turn = async |n| {
                let record = async |_| {
                    order.borrow_mut().push(n);
                    sleep(hold).await;
                };
                sleep(n * MILLI).await;
                lock.with(record).await
            };
            let all = || try_join_all((0..200).map(turn));
            lock.with(|_| all()).await??;
            assert!(order.take().is_sorted());
            all().await?;
            order.take();
        }
        assert_eq!(warnings(), [""; 0]);
        Ok(())
    })
}

#[tokio::test(start_paused = true)]
async fn waiting_owners_take_turns_below_a_caller() -> Result {
    let [client] = clients().await;
    let (lock, inside) = (client.lock("a"), Cell::new(false));
    let turn = async |_| {
        let work = async |_| {
            assert!(!inside.replace(true), "a sibling is inside");
            sleep(MILLI).await;
            inside.set(false);
            lock.with(async |_| ()).await
        };
        Owner::new().scope(lock.call(async |held| anyhow::Ok(work(held).await?))).await
    };
    let all = lock.call(|_| try_join_all((0..100).map(turn)));
    assert_eq!(timeout(HOUR, all).await??.len(), 100);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiter_follows_its_owner_past_the_queue() -> Result {
    let [client] = clients().await;
    let (lock, owner) = (client.lock("a"), Owner::new());
    let work = async |_| {
        let sibling = lock.lock().await?;
        let path = owner.scope(async { CallPath::current() }).await;
        let [first, second] = [(); 2].map(|()| tokio::spawn(path.clone().scope(lock.lock())));
        sleep(MILLI).await;
        drop(sibling);
        let _first = first.await??;
        drop(timeout(MILLI, second).await???);
        anyhow::Ok(())
    };
    lock.call(work).await
}

#[tokio::test(start_paused = true)]
async fn read_is_kept_while_its_write_hold_is_replaced() -> Result {
    for yields in 0..8 {
        let [client] = clients().await;
        let (rw, owner) = (client.rw_lock("a"), Owner::new());
        let write = owner.scope(rw.write()).await?;
        let read = owner.scope(rw.read()).await?;
        drop(write);
        for _ in 0..yields {
            tokio::task::yield_now().await;
        }
        read.keep_for(HOUR).await?;
        assert!(rw.write().try_lock_for(SECOND).await?.is_none());
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn loop_body_overtakes_unpolled_stream_items() -> Result {
    let [client] = clients().await;
    let lock = client.lock("a");
    let post = || lock.with(|_| sleep(MILLI));
    let work = async |_| {
        let mut items = stream::iter(0..8).map(|_| post()).buffer_unordered(4);
        while items.next().await.transpose()?.is_some() {
            post().await?;
        }
        anyhow::Ok(())
    };
    timeout(HOUR, lock.call(work)).await?
}

#[tokio::test(start_paused = true)]
async fn unpolled_acquire_does_not_block_local_tasks_indefinitely() -> Result {
    let [client] = clients().await;
    let lock = client.lock("a");
    let guard = lock.lock().await?;
    let mut parked = Box::pin(lock.lock());
    assert!(poll_once(&mut parked).await.is_pending());
    drop(guard);
    assert!(lock.try_lock_for(32 * SECOND).await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn suspended_sibling_is_named() -> Result {
    let (_collecting, [client]) = (logs::collect(), clients().await);
    let lock = client.lock("a");
    let work = async |_| {
        let mut suspended = Box::pin(lock.with(|_| sleep(MILLI)));
        assert!(poll_once(&mut suspended).await.is_pending());
        lock.try_lock_for(5 * SECOND).await
    };
    assert!(lock.call(work).await?.is_none());
    assert!(matches!(&warnings()[..], [line] if line.contains("no longer polls")));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn second_client_is_named_only_on_the_same_backend() -> Result {
    let (_collecting, [one, other]) = (logs::collect(), clients().await);
    let unrelated = Client::connect("memory://").await?;
    let _busy = tokio::spawn(unrelated.lock("a").lock()).await??;
    for (client, expected) in [(unrelated, 0), (other, 1)] {
        let wait = client.lock("a").try_lock_for(5 * SECOND);
        assert!(one.lock("a").call(|_| wait).await?.is_none());
        assert_eq!(warnings().len(), expected);
    }
    assert!(warnings()[0].contains("another Client"));
    Ok(())
}
