//! Collecting a majority of votes, and agreeing on a fencing token.

use std::time::Duration;

use tokio::time::timeout;

use super::leftovers;
use super::member::Member;
use super::voting::Members;
use crate::protocol::{BackendError, Grant, Operation, Reply, Request, Result, TokenHint};

/// Returns the initial lease of a vote. If a waiter is paused with some votes, they must expire and
/// the next waiter must notice within one lease.
pub fn vote_lease(request: &Request) -> Duration {
    request.handoff_lease().min(request.lease * 9 / 10)
}

/// Requests one vote after another, until there is a majority or a member reports a conflict.
pub async fn acquire(members: &Members, operation: Operation, request: &Request) -> Result<Reply> {
    if members.connected_count() < members.majority() {
        // A minority of votes would only block other clients.
        return Err(members.no_quorum(Vec::new()));
    }
    let mut request = Request {
        lease: vote_lease(request),
        ..request.clone()
    };

    // The owner may hold any majority. Queueing elsewhere would make it wait for itself. A recheck
    // skips this, because it would refresh the ticket's own votes at later members. The engine
    // re-enters by itself once the owner holds the lock.
    if request.owner.is_some() && !request.is_queued_owner {
        let responses = members.broadcast(Operation::Reenter, &request).await;
        let votes: Vec<_> = responses.grants().collect();
        if votes.len() >= members.majority() {
            return agree_on_token(members, request, &votes).await;
        }
    }

    // One slow member must not use up the lease of the earlier votes.
    let vote_timeout = request.lease / 5;
    let mut votes = Vec::new();
    let mut errors = Vec::new();
    let candidates = members.candidates();
    for (index, member) in candidates.iter().enumerate() {
        let reply = timeout(vote_timeout, member.backend.call(operation, &request)).await;
        let is_blocked_by_leftovers = operation != Operation::Reenter
            && matches!(reply, Ok(Ok(Reply::Queued { .. } | Reply::Busy)))
            && timeout(vote_timeout, leftovers::block(members, member, &request)).await == Ok(true);
        match reply {
            _ if is_blocked_by_leftovers => {}
            Ok(Ok(Reply::Granted(vote))) => {
                member.leftovers.on_granted(&request.lock);
                member.revocations.on_granted(&request.ticket);
                votes.push(vote);
            }
            Ok(Ok(queued @ Reply::Queued { .. })) => return Ok(queued),
            Ok(Ok(rejection)) => {
                for member in members.all() {
                    member.send_detached(Operation::Release, &request);
                }
                return Ok(rejection);
            }
            Ok(Err(error)) => errors.push(error),
            Err(_) => errors.push(BackendError::transient("request timed out")),
        }
        if votes.len() == members.majority() {
            request_spare_votes(&candidates[index + 1..], &request, &votes);
            return agree_on_token(members, request, &votes).await;
        }
        // If the next member issues the same token, agreeing needs no extra round trip.
        request.token_hint = highest_token(&votes).map(TokenHint::Match);
    }
    Err(members.no_quorum(errors))
}

/// Extends a hold to the remaining members, without waiting for them. If one member of a bare
/// majority lost its data, the next renewal could not tell that from a forced release.
fn request_spare_votes(remaining: &[&Member], request: &Request, votes: &[Grant]) {
    let request = Request {
        token_hint: highest_token(votes).map(TokenHint::Match),
        ..request.clone()
    };
    for member in remaining.iter().filter(|member| member.backend.accepts_requests()) {
        member.send_detached(Operation::TryAcquire, &request);
    }
}

/// Grants the lock with the highest token of any vote. A majority must store that token first, so
/// that every later majority issues a higher one.
async fn agree_on_token(members: &Members, mut request: Request, votes: &[Grant]) -> Result<Reply> {
    let token = highest_token(votes).unwrap_or_default();
    if votes.iter().any(|vote| vote.token < token) {
        request.token_hint = Some(TokenHint::AtLeast(token));
        let raised = members.broadcast(Operation::Renew, &request).await;
        if raised.grants().count() < members.majority() {
            return Err(members.no_quorum(raised.errors));
        }
    }
    Ok(Reply::Granted(Grant {
        token,
        is_contended: votes.iter().any(|vote| vote.is_contended),
        lease: request.lease,
    }))
}

fn highest_token(votes: &[Grant]) -> Option<i64> {
    votes.iter().map(|vote| vote.token).max()
}
