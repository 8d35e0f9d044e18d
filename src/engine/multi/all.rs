//! `lock_all` and `Lock::all`: one atomic request if possible, otherwise name by name with backoff.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, timeout};

use super::MAX_CONCURRENT_REQUESTS;
use super::partial::{Complete, Partial};
use super::tokens::unify_tokens;
use crate::engine::acquire::table::LockEntry;
use crate::engine::acquire::{Acquire, AcquireResult, LockOptions};
use crate::engine::lease::owned::OwnedTicket;
use crate::engine::local::claim::Claim;
use crate::engine::reentry::part::GuardPart;
use crate::engine::session::retry::RETRY_DELAY;
use crate::error::LockError;
use crate::protocol::{ALL_PERMITS, Kind, TicketId, TicketInfo};
use crate::runtime::sort_by_key;

/// The most names in one atomic request, which blocks the server while it runs.
const MAX_ATOMIC_NAMES: usize = 8192;

/// How many names a pass acquires one by one before it tries several at once.
const SEQUENTIAL_NAMES: usize = 8;

/// How long `acquire_all` first waits for one name while it holds others.
const INITIAL_BACKOFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The same for write locks, which keep the lookups of every cache waiting.
const WRITE_BACKOFF_TIMEOUT: Duration = Duration::from_millis(400);

/// How many write locks are queued for at once, and how long each may take after the previous one.
const MAX_CONCURRENT_WRITES: usize = 256;
const CACHE_RELEASE_TIME: Duration = Duration::from_millis(200);

/// One name, and how to acquire it.
#[derive(Clone, Copy)]
struct Member<'a> {
    entry: &'a Arc<LockEntry>,
    acquire: &'a Acquire<'a>,
    kind: Kind,
}

impl Member<'_> {
    fn lease(&self) -> Duration {
        self.acquire.lease(self.entry)
    }

    /// Semaphores come last, and the smallest first: a tenant's limit precedes a shared pool.
    fn rank(&self) -> u32 {
        match self.kind {
            Kind::Semaphore { limit } => limit,
            _ => 0,
        }
    }

    /// The part expires if the caller is no longer polled.
    async fn provisionally(self, deadline: Instant) -> Option<GuardPart> {
        let part = self.run(deadline).await.ok()??;
        part.make_provisional(self.lease());
        Some(part)
    }

    async fn run(self, deadline: Instant) -> AcquireResult {
        self.acquire.run_boxed(self.entry, deadline).await
    }
}

/// How long a pass waits for one name while it holds others.
#[derive(Clone, Copy)]
struct Backoff {
    /// It counts from the backend's reply, and grows whenever it was too short, so that neither
    /// distance nor slow holders starve the acquire.
    timeout: Duration,
    /// Otherwise it does not wait at all while it has permits, which others could be using.
    keeps_permits: bool,
}

/// The outcome of one pass over the names.
enum Pass {
    Complete,
    BackedOff { waited: Duration },
    TimedOut,
}

/// Acquires every entry. They must be sorted by name. `options` has one element per entry, or one
/// for all.
///
/// The common order keeps multi-locks from deadlocking with each other, but not with a caller that
/// holds a later name and requests an earlier one. So a pass that waits too long for one name backs
/// off and releases the others. The next pass allows twice as long as that wait took in the end,
/// which prevents starvation. Only such a later pass waits while it holds permits of a semaphore.
///
/// If this fails, the names that it had acquired are free again, unless the backend is unresponsive.
pub async fn acquire_all(
    entries: &[Arc<LockEntry>],
    options: &[LockOptions],
    deadline: Instant,
) -> Result<Option<Complete>, LockError> {
    let acquires: Vec<_> =
        options.iter().map(|options| Acquire::new(options).for_multi_lock()).collect();
    let mut members: Vec<_> = entries
        .iter()
        .zip(acquires.iter().zip(options).cycle())
        .map(|(entry, (acquire, options))| Member {
            entry,
            acquire,
            kind: options.kind,
        })
        .collect();
    sort_by_key(&mut members, Member::rank);
    // A single attempt has no time limit: it must reach every name.
    let cutoff = (Instant::now() < deadline).then_some(deadline);
    let shortest_lease = members.iter().map(Member::lease).min();
    let mut partial = Partial::new(entries[0].session(), shortest_lease.unwrap_or_default());
    let is_exclusive = |it: &LockOptions| it.kind.permits(it.weight) == ALL_PERMITS;
    if options.iter().all(is_exclusive) {
        try_atomically(&mut partial, &members).await?;
    }
    let result = run_passes(&mut partial, &members, cutoff).await;
    if !matches!(result, Ok(Some(_)) | Err(LockError::Unavailable(_))) {
        partial.give_up().await;
    }
    result
}

async fn run_passes(
    partial: &mut Partial,
    members: &[Member<'_>],
    cutoff: Option<Instant>,
) -> Result<Option<Complete>, LockError> {
    let timeout = match members.iter().any(|member| member.kind == Kind::Write) {
        true => WRITE_BACKOFF_TIMEOUT,
        false => INITIAL_BACKOFF_TIMEOUT,
    };
    let mut backoff = Backoff {
        // Jitter keeps two deadlocked multi-locks from backing off in step.
        timeout: timeout.mul_f64(1.0 + fastrand::f64() / 4.0),
        keeps_permits: false,
    };
    loop {
        match acquire_in_order(partial, members, cutoff, backoff).await? {
            Pass::Complete => {
                let views: Vec<_> = partial.parts.iter().map(|it| it.view().clone()).collect();
                let views: Vec<_> = views.iter().collect();
                let token =
                    partial.hold_during(unify_tokens(members[0].entry.session(), &views)).await?;
                if let Some(complete) = token.and_then(|token| partial.complete(token)) {
                    return Ok(Some(complete));
                }
                partial.clear();
                sleep(RETRY_DELAY).await;
            }
            Pass::BackedOff { waited } => {
                backoff.timeout = backoff.timeout.max(waited * 2);
                backoff.keeps_permits = true;
                partial.clear();
            }
            Pass::TimedOut => return Ok(None),
        }
        if cutoff.is_none() || has_passed(cutoff) {
            return Ok(None);
        }
    }
}

/// One request can acquire only exclusive locks with a common lease.
async fn try_atomically(partial: &mut Partial, members: &[Member<'_>]) -> Result<(), LockError> {
    let lease = members[0].lease();
    let is_new = |it: &Member| it.lease() == lease && !it.acquire.is_reentry(it.entry);
    if members.len() > MAX_ATOMIC_NAMES || !members.iter().all(is_new) {
        return Ok(());
    }
    let mut holds: Vec<_> =
        members.iter().map(|member| member.acquire.new_ticket(member.entry)).collect();
    if OwnedTicket::try_acquire_all(&mut holds).await?.is_none() {
        return Ok(());
    }
    for (Member { entry, acquire, .. }, hold) in members.iter().zip(holds) {
        let claim = Claim::dedicated(hold);
        entry.on_acquired(&claim);
        partial.push(acquire.part_for(entry, claim));
    }
    Ok(())
}

/// Adds the names that `partial` lacks.
async fn acquire_in_order(
    partial: &mut Partial,
    members: &[Member<'_>],
    cutoff: Option<Instant>,
    backoff: Backoff,
) -> Result<Pass, LockError> {
    let deadline = cutoff.unwrap_or_else(Instant::now);
    loop {
        let missing = &members[partial.parts.len()..];
        let is_bulk_write =
            !partial.parts.is_empty() && missing.len() > SEQUENTIAL_NAMES && are_writes(missing);
        if is_bulk_write || partial.parts.len() >= SEQUENTIAL_NAMES {
            add_available(partial, missing, cutoff, backoff).await;
            if partial.parts.len() < members.len() && has_passed(cutoff) {
                return Ok(Pass::TimedOut);
            }
        }
        let Some(member) = members.get(partial.parts.len()) else {
            return Ok(Pass::Complete);
        };
        let started = Instant::now();
        let mut next = pin!(member.run(deadline));
        let has_permits = partial.parts.iter().any(|part| part.view().kind.is_semaphore());
        let in_time = if partial.parts.is_empty() {
            Some((&mut next).await?)
        } else if has_permits && !backoff.keeps_permits && cutoff.is_some() {
            match partial.hold_during(member.run(Instant::now())).await {
                // A caller that can wait also tolerates a longer outage than one attempt does.
                Ok(None) | Err(LockError::Unavailable(_)) => {
                    tracing::trace!("a multi-lock gives up its permits");
                    None
                }
                result => Some(result?),
            }
        } else {
            timeout(
                backoff.timeout + partial.round_trip(),
                partial.hold_during(&mut next),
            )
            .await
            .ok()
            .transpose()?
        };
        match in_time {
            Some(Some(part)) => partial.push(part),
            Some(None) => return Ok(Pass::TimedOut),
            None => {
                // Keep the queue position: holding nothing, this wait cannot be part of a deadlock.
                partial.clear();
                let Some(awaited) = next.await? else {
                    return Ok(Pass::TimedOut);
                };
                partial.push(awaited);
                // The other names are now out of order, so they must not be waited for.
                let mut others = members.to_vec();
                others.retain(|other| !Arc::ptr_eq(other.entry, member.entry));
                add_available(partial, &others, cutoff, backoff).await;
                return Ok(match partial.parts.len() == members.len() {
                    true => Pass::Complete,
                    false => Pass::BackedOff {
                        waited: started.elapsed(),
                    },
                });
            }
        }
    }
}

fn has_passed(cutoff: Option<Instant>) -> bool {
    cutoff.is_some_and(|cutoff| Instant::now() >= cutoff)
}

fn are_writes(members: &[Member<'_>]) -> bool {
    members.iter().all(|member| member.kind == Kind::Write)
}

/// Adds names until one is held or fails. The caller then waits for it, and sees any error.
async fn add_available(
    partial: &mut Partial,
    members: &[Member<'_>],
    cutoff: Option<Instant>,
    backoff: Backoff,
) {
    match cutoff {
        Some(cutoff) if are_writes(members) => {
            add_cached_prefix(partial, members, cutoff, backoff).await;
        }
        _ => add_free_prefix(partial, members, cutoff).await,
    }
}

/// A cache releases a key only for a writer that waits, so this queues for many names at once. It
/// gives up soon, because waiting out of order can be a deadlock.
async fn add_cached_prefix(
    partial: &mut Partial,
    members: &[Member<'_>],
    cutoff: Instant,
    backoff: Backoff,
) {
    for window in members.chunks(MAX_CONCURRENT_WRITES) {
        tracing::trace!(count = window.len(), "queueing for a batch of write locks");
        let round_trip = partial.round_trip();
        let mut waits = FuturesUnordered::new();
        for (index, member) in window.iter().enumerate() {
            waits.push(member.provisionally(cutoff).map(move |part| (index, part)));
        }
        let mut parts: Vec<_> = window.iter().map(|_| None).collect();
        while let Some(gap) = parts.iter().position(Option::is_none) {
            let grant = async {
                tokio::select! {
                    biased;
                    grant = waits.next() => grant,
                    () = stalled(window[gap].entry, round_trip, backoff) => None,
                }
            };
            let Some((index, part)) = partial.hold_during(grant).await else {
                break;
            };
            parts[index] = part;
        }
        if !partial.push_prefix(parts) {
            return;
        }
    }
}

/// Completes when a batch has waited long enough for a grant. `gap` is its first missing name.
///
/// Another writer may be waiting for this batch, so it gets little time, and never more. A cache that
/// polls, loads or is far away only needs longer, and gets as long as a name in order would.
async fn stalled(gap: &LockEntry, round_trip: Duration, backoff: Backoff) {
    let backend = &gap.session().backend;
    let is_cache = |holder: &TicketInfo| TicketId::parse(&holder.ticket).is_for_cache();
    let held_by_others = async {
        sleep(CACHE_RELEASE_TIME + round_trip).await;
        while backend.holders(&gap.name).await.is_ok_and(|it| it.iter().all(is_cache)) {
            sleep(CACHE_RELEASE_TIME).await;
        }
    };
    let _ = timeout(
        backoff.timeout + round_trip + backend.capabilities().event_delay,
        held_by_others,
    )
    .await;
}

/// The number of concurrent attempts doubles, so at most half of them are wasted.
async fn add_free_prefix(
    partial: &mut Partial,
    mut members: &[Member<'_>],
    cutoff: Option<Instant>,
) {
    let mut width = 1;
    while !members.is_empty() && !has_passed(cutoff) {
        let (window, rest) = members.split_at(width.min(members.len()));
        let attempts = join_all(window.iter().map(|member| member.provisionally(Instant::now())));
        let attempts = partial.hold_during(attempts).await;
        if !partial.push_prefix(attempts) {
            return;
        }
        members = rest;
        width = (width * 2).min(MAX_CONCURRENT_REQUESTS);
    }
}
