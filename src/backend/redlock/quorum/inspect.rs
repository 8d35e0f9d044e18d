//! Merging the members' views of their locks.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ptr;

use super::voting::Members;
use crate::protocol::{Backend, ClientId, LockInfo, Result, TicketInfo};
use crate::runtime::sort_by_key;

/// How a member that has not replied counts towards a ticket's majority.
pub enum MissingVote {
    /// Lists only the tickets that certainly hold the lock.
    Against,
    /// Lists every ticket that may hold it.
    InFavor,
}

/// Lists each lock with the holders that have a majority, and with the waiters of all members.
pub async fn inspect<'a, F>(
    members: &'a Members,
    missing: MissingVote,
    list: impl Fn(&'a dyn Backend) -> F,
) -> Result<Vec<LockInfo>>
where
    F: Future<Output = Result<Vec<LockInfo>>>,
{
    let mut responses = members.gather(members.candidates(), list).await;
    if responses.replies.len() < members.majority() {
        return Err(members.no_quorum(responses.errors));
    }
    sort_by_key(&mut responses.replies, |it| {
        members.all().iter().position(|member| ptr::eq(member, it.member))
    });

    let min_votes = match missing {
        MissingVote::Against => members.majority(),
        MissingVote::InFavor => responses.replies.len() - members.fault_tolerance(),
    };
    let mut locks = BTreeMap::<String, Vec<LockInfo>>::new();
    for view in responses.replies.into_iter().flat_map(|response| response.reply) {
        locks.entry(view.name.clone()).or_default().push(view);
    }
    Ok(locks.into_values().filter_map(|views| merge(views, min_votes)).collect())
}

/// Merges the views of one lock, which are in voting order. Returns `None` if it is not in use.
///
/// No single queue need be complete. If the holder lacks the first member's vote, the oldest waiter
/// gets that vote and queues at the next member, while the others queue behind its vote. So waiters
/// with a vote come first, and then each member's queue.
fn merge(views: Vec<LockInfo>, min_votes: usize) -> Option<LockInfo> {
    let mut earliest_vote = HashMap::new();
    for (index, view) in views.iter().enumerate() {
        for vote in &view.holders {
            earliest_vote.entry(vote.ticket.clone()).or_insert(index);
        }
    }
    let mut lock = views.into_iter().reduce(|mut lock, view| {
        lock.holders.extend(view.holders);
        lock.waiters.extend(view.waiters);
        lock
    })?;
    lock.holders = holders_from_votes(&mut lock.holders, min_votes);

    let mut listed: HashSet<_> = lock.holders.iter().map(|it| it.ticket.clone()).collect();
    lock.waiters.retain(|waiter| listed.insert(waiter.ticket.clone()));
    sort_by_key(&mut lock.waiters, |waiter| {
        earliest_vote.get(&waiter.ticket).unwrap_or(&usize::MAX)
    });
    (!lock.holders.is_empty() || !lock.waiters.is_empty()).then_some(lock)
}

/// A ticket with a minority of votes is still waiting. A kept hold is listed regardless, because it
/// blocks other clients even on one member, and has no client to release it.
fn holders_from_votes(votes: &mut Vec<TicketInfo>, min_votes: usize) -> Vec<TicketInfo> {
    sort_by_key(votes, |it| it.ticket.clone());
    votes
        .chunk_by(|a, b| a.ticket == b.ticket)
        .filter(|votes| votes.len() >= min_votes || ClientId::new(&votes[0].client).is_kept())
        .map(|votes| votes[0].clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a ticket.
    fn view(holders: &str, waiters: &str) -> LockInfo {
        let ticket = |letter| TicketInfo::new(&format!("{letter}:1"), "", 1, 1);
        LockInfo {
            name: "lock".to_owned(),
            permits: 1,
            is_paused: false,
            holders: holders.chars().map(ticket).collect(),
            waiters: waiters.chars().map(ticket).collect(),
        }
    }

    #[test]
    fn holder_is_not_also_a_waiter() {
        let views = vec![view("x", "ha"), view("h", "a"), view("h", "")];
        assert_eq!(merge(views, 2), Some(view("h", "a")));
    }

    #[test]
    fn split_vote_is_listed_in_voting_order() {
        let views = vec![view("a", "bc"), view("c", "a")];
        assert_eq!(merge(views, 2), Some(view("", "acb")));
    }

    #[test]
    fn minority_vote_alone_is_not_listed() {
        assert_eq!(merge(vec![view("a", "")], 2), None);
    }
}
