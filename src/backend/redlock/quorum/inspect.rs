//! Merging the members' views of their locks.

use std::collections::BTreeMap;

use super::voting::Members;
use crate::protocol::{Backend, ClientId, LockInfo, Result, TicketInfo};

/// Lists each lock with the holders that have a majority, and with its longest queue.
pub async fn inspect<'a, F>(
    members: &'a Members,
    list: impl Fn(&'a dyn Backend) -> F,
) -> Result<Vec<LockInfo>>
where
    F: Future<Output = Result<Vec<LockInfo>>>,
{
    let responses = members.gather(members.candidates(), list).await;
    if responses.replies.len() < members.majority() {
        return Err(members.no_quorum(responses.errors));
    }

    let mut locks = BTreeMap::<String, LockInfo>::new();
    for view in responses.replies.into_iter().flat_map(|response| response.reply) {
        let Some(lock) = locks.get_mut(&view.name) else {
            locks.insert(view.name.clone(), view);
            continue;
        };
        lock.holders.extend(view.holders);
        if view.waiters.len() > lock.waiters.len() {
            lock.waiters = view.waiters;
        }
    }
    for lock in locks.values_mut() {
        lock.holders = holders_from_votes(&mut lock.holders, members.majority());
    }
    locks.retain(|_, lock| !lock.holders.is_empty() || !lock.waiters.is_empty());
    Ok(locks.into_values().collect())
}

/// A ticket with a minority of votes is still waiting. A kept hold is listed regardless, because it
/// blocks other clients even on one member, and has no client to release it.
fn holders_from_votes(votes: &mut [TicketInfo], majority: usize) -> Vec<TicketInfo> {
    votes.sort_by(|a, b| a.ticket.cmp(&b.ticket));
    votes
        .chunk_by(|a, b| a.ticket == b.ticket)
        .filter(|votes| votes.len() >= majority || ClientId::new(&votes[0].client).is_kept())
        .map(|votes| votes[0].clone())
        .collect()
}
