//! `Client::close`: waits for uncancellable work, releases every ticket, and disconnects.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::task::unconstrained;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

use super::lifecycle::Stage;
use super::{Shutdown, abandon_tickets};
use crate::engine::session::Session;
use crate::engine::session::link::Location;
use crate::engine::session::release::{release, release_in_window};
use crate::engine::session::retry::{RETRY_DELAY, retry_transient};
use crate::engine::session::ticket::Ticket;
use crate::engine::session::window::Priority;
use crate::protocol::signal::Resource;
use crate::runtime::with_timers;
use crate::telemetry;

/// How long `close` waits without any reply. Together with the program's exit, this
/// fits into the 10 s that Docker allows after SIGTERM.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
const REPORT_AFTER: Duration = Duration::from_secs(1);

pub async fn close(session: &Arc<Session>) {
    if session.link.locate_caller() == Location::ForkedChild {
        return;
    }
    start_closing(session);
    // The task has the same bound, but stands still if nothing drives the client's runtime.
    let limit = session.config.unavailable_after.saturating_mul(2);
    let closed = async { timeout(limit, session.shutdown.lifecycle.closed()).await };
    let _ = with_timers(pin!(closed)).await;
}

fn start_closing(session: &Arc<Session>) {
    if session.shutdown.lifecycle.advance_to(Stage::Draining) {
        session.tasks.start(drain_and_release(session.clone()));
    }
}

async fn drain_and_release(session: Arc<Session>) {
    let Shutdown { lifecycle, exit } = &session.shutdown;
    let limit = session.config.unavailable_after;
    let drained = timeout(limit, unconstrained(lifecycle.drained()));
    let _ = report_if_slow(drained, || telemetry::close_waits_for_work(limit)).await;

    lifecycle.advance_to(Stage::Releasing);
    let mut tickets = abandon_tickets(&session);
    // A call's probe blocks no one, and can be on a shard that is down, so its release is not awaited.
    for probe in tickets.extract_if(.., |it| Resource::parse(&it.request.lock).is_some()) {
        release(&session, &probe);
    }
    exit.remember_closing(&tickets);
    let report = || telemetry::close_waits_for_backend(tickets.len());
    if !matches!(
        report_if_slow(timeout(limit, release_all(&session, &tickets)), report).await,
        Ok(Ok(()))
    ) {
        telemetry::close_gave_up();
    }
    exit.take_closing();

    session.backend.close();
    lifecycle.advance_to(Stage::Closed);
}

/// Fails after [`IDLE_TIMEOUT`] without a reply. A release can also end without one, when its lease does.
async fn release_all(session: &Arc<Session>, tickets: &[Arc<Ticket>]) -> Result<(), Elapsed> {
    let (entries, others): (Vec<_>, Vec<_>) = tickets.iter().partition(|it| it.is_idle_entry());
    let pass =
        || FuturesUnordered::from_iter(others.iter().map(|it| release(session, it).map(drop)));
    let (mut replies, mut deadline) = (session.link.reply_count(), Instant::now() + IDLE_TIMEOUT);
    // A request that was about to be sent may have arrived after the first release.
    let both_passes = pass().chain(stream::once(async { pass() }).flatten());
    // The volume leases go first, so a writer can revoke an entry that is still waiting for its release.
    let entries = FuturesUnordered::from_iter(entries.iter().map(|it| release_entry(session, it)));
    let mut pending = pin!(stream::select(both_passes, entries));
    while timeout_at(deadline, pending.next()).await?.is_some() {
        if mem::replace(&mut replies, session.link.reply_count()) != replies {
            deadline = Instant::now() + IDLE_TIMEOUT;
        }
    }
    Ok(())
}

/// The entry's cache then drops it without a release of its own.
fn release_entry(session: &Arc<Session>, entry: &Arc<Ticket>) -> impl Future<Output = ()> {
    entry.on_release_sent();
    async move {
        let attempt = || release_in_window(session, entry, Priority::Caller);
        // The pause grows, because thousands of entries fail together.
        let mut delay = RETRY_DELAY;
        let pause = |_: &_| {
            delay = MAX_RETRY_DELAY.min(2 * delay);
            Some(delay)
        };
        if retry_transient(Duration::MAX, pause, attempt).await.is_ok() {
            session.link.on_reply();
        }
    }
}

async fn report_if_slow<F: Future>(step: F, report: impl FnOnce()) -> F::Output {
    let mut step = pin!(step);
    if let Ok(output) = timeout(REPORT_AFTER, &mut step).await {
        return output;
    }
    report();
    step.await
}
