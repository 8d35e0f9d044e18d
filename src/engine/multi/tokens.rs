//! One fencing token for all names of a multi-lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};

use super::MAX_CONCURRENT_REQUESTS;
use crate::engine::lease::hold_view::HoldView;
use crate::engine::session::Session;
use crate::engine::session::renewal::renew_one;
use crate::engine::session::ticket::Ticket;
use crate::error::LockError;
use crate::sync::MutexExt;

/// Raises every name to the largest token, so that its next holder exceeds it. Returns `false` if a
/// name was lost in the meantime.
///
/// A re-entered name also has an outer guard, whose token must rise too or its writes would be
/// rejected. If that guard is a multi-lock, the same goes for its other names. `outer` has the
/// owner's earlier guards, which need not share a ticket with `own` and may be released at any time.
pub async fn unify_tokens(
    session: &Session,
    own: &[&HoldView],
    outer: &[HoldView],
) -> Result<bool, LockError> {
    let views = || own.iter().copied().chain(outer);
    let token = views()
        .map(|view| view.current_token())
        .max()
        .unwrap_or_default();
    let group_of = |ticket: &Ticket| *ticket.multi_lock_group.lock_unpoisoned();
    let groups: BTreeSet<_> = views().filter_map(|view| group_of(&view.ticket)).collect();
    let mut tickets: BTreeMap<_, _> = views()
        .map(|view| (view.ticket.sequence, view.ticket.clone()))
        .collect();
    if !groups.is_empty() {
        let connected = session.tickets_where(|ticket| {
            group_of(ticket).is_some_and(|group| groups.contains(&group)) && ticket.is_held()
        });
        tickets.extend(
            connected
                .into_iter()
                .map(|ticket| (ticket.sequence, ticket)),
        );
    }

    let mut raises = Vec::new();
    for ticket in tickets.values() {
        // Even if this pass fails, a raised name must not resume its old token range.
        ticket.disable_handoff();
        if ticket.last_token.load(Relaxed) < token {
            raises.push(
                session
                    .with_retry(move |_| renew_one(session, ticket, Some(token)))
                    .map_ok(|raised| raised.is_some() || ticket.is_release_sent())
                    .boxed(),
            );
        }
    }
    let raised: Vec<_> = stream::iter(raises)
        .buffer_unordered(MAX_CONCURRENT_REQUESTS)
        .try_collect()
        .await?;
    if raised.contains(&false) || !own.iter().all(|view| view.is_held()) {
        return Ok(false);
    }
    let group = tickets.keys().next().copied();
    for ticket in tickets.values().filter(|ticket| !ticket.is_release_sent()) {
        *ticket.multi_lock_group.lock_unpoisoned() = group;
        ticket.promote_token(token);
    }
    Ok(true)
}
