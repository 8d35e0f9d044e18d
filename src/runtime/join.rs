//! A `join_all` and a `try_join_all` that add little code per caller.
//!
//! Those of `futures_util` are compiled anew for each type of future, with a whole `FuturesOrdered`.
//! These erase the type first, so all callers share one copy, which polls in the same order. That
//! costs an allocation per future, except that `join_all` of a single future allocates no more.

use std::pin::Pin;

use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture, MaybeDone, TryMaybeDone, maybe_done, try_maybe_done};
use smallvec::SmallVec;

type Erased<'a, T> = &'a mut (dyn Future<Output = T> + Send + Unpin);

/// Runs `futures` concurrently, and returns their outputs in order.
pub(crate) fn join_all<'a, F: Future<Output: Send> + Send + 'a>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> + Send {
    gather(futures.into_iter().map(|it| maybe_done(it.boxed())).collect())
}

/// Like [`join_all`], but returns at an error, and drops the other futures.
#[allow(dead_code, reason = "only the Redis backends need it")]
pub(crate) fn try_join_all<'a, T: Send, E: Send>(
    futures: impl IntoIterator<Item: Future<Output = Result<T, E>> + Send + 'a>,
) -> impl Future<Output = Result<Vec<T>, E>> + Send {
    try_gather(futures.into_iter().map(|it| try_maybe_done(it.boxed())).collect())
}

async fn gather<T: Send>(mut slots: SmallVec<[MaybeDone<BoxFuture<'_, T>>; 1]>) -> Vec<T> {
    match &mut *slots {
        [] => {}
        [only] => only.await,
        several => join_erased(several.iter_mut().map(|it| it as Erased<_>).collect()).await,
    }
    slots.iter_mut().filter_map(|it| Pin::new(it).take_output()).collect()
}

async fn try_gather<T: Send, E: Send>(
    mut slots: Vec<TryMaybeDone<BoxFuture<'_, Result<T, E>>>>,
) -> Result<Vec<T>, E> {
    try_join_erased(slots.iter_mut().map(|it| it as Erased<_>).collect()).await?;
    Ok(slots.iter_mut().filter_map(|it| Pin::new(it).take_output()).collect())
}

fn join_erased(futures: Vec<Erased<'_, ()>>) -> BoxFuture<'_, ()> {
    future::join_all(futures).map(drop).boxed()
}

fn try_join_erased<'a, E: Send + 'a>(
    futures: Vec<Erased<'a, Result<(), E>>>,
) -> BoxFuture<'a, Result<Vec<()>, E>> {
    future::try_join_all(futures).boxed()
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Mutex;

    use tokio::task::yield_now;

    use super::*;

    /// `futures_util` changes its method above 30 futures.
    const COUNTS: [usize; 4] = [0, 1, 2, 40];

    #[tokio::test]
    async fn futures_start_and_return_in_order() {
        for count in COUNTS {
            let (started, expected) = (&Mutex::new(Vec::new()), Vec::from_iter(0..count));
            let run = |index| async move {
                started.lock().unwrap().push(index);
                for _ in index..count {
                    yield_now().await;
                }
                Ok::<_, ()>(index)
            };
            let outputs = join_all((0..count).map(run)).await;
            assert_eq!(Vec::from_iter(outputs.into_iter().flatten()), expected);
            assert_eq!(try_join_all((0..count).map(run)).await.unwrap(), expected);
            assert_eq!(*started.lock().unwrap(), expected.repeat(2));
        }
    }

    #[test]
    fn error_does_not_wait_for_later_futures() {
        for count in COUNTS {
            let run = |index| async move {
                match index {
                    0 => Err::<(), _>("failed"),
                    _ => pending().await,
                }
            };
            let outcome = try_join_all((0..=count).map(run)).now_or_never();
            assert_eq!(outcome, Some(Err("failed")));
        }
    }
}
