//! Merging the members' views of their locks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::mem;

use super::voting::Members;
use crate::protocol::{Backend, ClientId, LockInfo, Result, TicketInfo};

/// Lists each lock with the holders that have a majority, and with the waiters of all members.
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

    let mut views: Vec<_> = responses.replies.into_iter().flat_map(|it| it.reply).collect();
    views.sort_by_key(|view| Reverse(view.waiters.len()));
    let mut locks = BTreeMap::<String, LockInfo>::new();
    for view in views {
        let Some(lock) = locks.get_mut(&view.name) else {
            locks.insert(view.name.clone(), view);
            continue;
        };
        lock.holders.extend(view.holders);
        lock.waiters.extend(view.waiters);
    }
    for lock in locks.values_mut() {
        let mut votes = mem::take(&mut lock.holders);
        lock.holders = holders_from_votes(&mut votes, members.majority());
        merge_queues(lock, &votes);
    }
    locks.retain(|_, lock| !lock.holders.is_empty() || !lock.waiters.is_empty());
    Ok(locks.into_values().collect())
}

/// Turns the members' queues, longest first, into one list that has each waiter once.
///
/// No single queue is complete if the holder lacks the first member's vote. The oldest waiter then
/// gets that vote and queues at the next member, while the others queue behind its vote.
fn merge_queues(lock: &mut LockInfo, votes: &[TicketInfo]) {
    let mut listed: HashSet<_> = lock.holders.iter().map(|it| it.ticket.clone()).collect();
    lock.waiters.retain(|waiter| listed.insert(waiter.ticket.clone()));
    let has_vote: HashSet<_> = votes.iter().map(|vote| &vote.ticket).collect();
    lock.waiters.sort_by_key(|waiter| Reverse(has_vote.contains(&waiter.ticket)));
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
