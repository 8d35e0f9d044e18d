//! The rules of `docs/reentry-rules.md`. They are the engine's, so the memory backend suffices.
//!
//! [`model`] states the rules in the simplest form, and [`programs`] compares the client with it on
//! seeded random programs. The other modules cover what the model leaves out.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use lockwright::Client;

mod call;
mod call_path;
mod cost;
mod cycles;
mod guard_run;
mod model;
mod programs;
mod resume;
mod sites;
mod slots;
mod waiting;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(60 * 60);

type Result<T = ()> = anyhow::Result<T>;

/// Connects clients to a new memory backend.
async fn clients<const N: usize>() -> [Client; N] {
    let url = format!("memory://{}", fastrand::u64(..));
    let mut clients = Vec::new();
    for _ in 0..N {
        clients.push(Client::connect(&url).await.unwrap());
    }
    clients.try_into().unwrap()
}

async fn poll_once<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    poll_fn(|cx| Poll::Ready(future.poll_unpin(cx))).await
}
