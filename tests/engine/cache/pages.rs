//! `get_many_with`, `get_if_cached` and `clear_everywhere`.

use std::future::ready;

use client_support::caches::{Counter, setup, timed};
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use lockwright::LockError;
use tokio::time::sleep;

use crate::{Result, SECOND};

#[tokio::test(start_paused = true)]
async fn failed_page_shares_its_error_only_with_callers_of_all_its_keys() -> Result {
    let ((cache, ..), loads) = (setup(8).await, Counter::default());
    let select = |keys: Vec<String>| {
        loads.load(SECOND).map(|_| match keys.iter().any(|key| key == "bad") {
            true => Err("a bad key"),
            false => Ok(keys.into_iter().map(|key| (key, 1))),
        })
    };
    let page = |keys: &'static [&str]| cache.get_many_with(keys, select);
    let (bad, same, others, single) = tokio::join!(
        biased;
        page(&["a", "bad"]),
        page(&["a", "bad"]),
        join_all((0..20).map(|_| page(&["a"]))),
        cache.get_with("a", || ready(Ok::<_, &str>(1))),
    );
    assert_eq!(bad.unwrap_err(), same.unwrap_err());
    assert!(others.iter().all(|page| page.is_ok()) && single.is_ok());
    assert_eq!(loads.get(), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pages_share_the_absence_of_their_keys() -> Result {
    let ((cache, ..), loads) = (setup(8).await, Counter::default());
    let select = |_| loads.load(SECOND).map(|_| anyhow::Ok([("b".to_owned(), 1)]));
    let pages = (0..60).map(|_| cache.get_many_with(["a", "b", "c", "d"], select));
    let (pages, waited) = timed(try_join_all(pages)).await;
    assert!(pages?.iter().all(|page| page.len() == 1));
    assert_eq!((waited, loads.get()), (1, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn own_load_of_a_page_does_not_count_towards_its_deadline() -> Result {
    let (cache, _, other) = setup(8).await;
    let write = other.rw_lock("c:b").write().await?;
    let load = async |keys: Vec<String>| {
        sleep(100 * SECOND).await;
        Ok::<_, LockError>(keys.into_iter().map(|key| (key, 1)))
    };
    let write = sleep(130 * SECOND).map(|()| drop(write));
    let (page, ()) = tokio::join!(cache.get_many_with(["a", "b"], load), write);
    assert_eq!(page?.len(), 2);
    Ok(())
}
