//! Renewing, keeping and releasing a hold.

use super::acquire::vote_lease;
use super::member::Member;
use super::voting::{Members, Responses};
use crate::protocol::{Operation, Reply, Request, Result, TokenHint};

/// Renews or assigns a hold, and extends it to the members that have missed or lost it.
pub async fn renew(members: &Members, operation: Operation, request: &Request) -> Result<Reply> {
    let mut responses = members.broadcast(operation, request).await;
    // A hold that a majority has lost was revoked, and must not be restored.
    if lost_votes(members, &responses, request) >= members.majority() {
        return Ok(Reply::NotHeld);
    }
    let grant = responses.grants().next();
    if let Some(grant) = grant {
        let missing: Vec<_> = responses
            .replies
            .extract_if(.., |response| response.reply == Reply::NotHeld)
            .map(|response| response.member)
            .collect();
        for member in &missing {
            member.revocations.on_restoring(&request.ticket);
        }
        let request = Request {
            token_hint: Some(TokenHint::Match(grant.token)),
            ..request.clone()
        };
        if responses.replies.len() >= members.majority() {
            // The outcome does not depend on these votes, so do not wait for them.
            for member in missing {
                member.send_detached(Operation::TryAcquire, &request);
            }
        } else {
            let added = members
                .gather(missing, |backend| {
                    backend.call(Operation::TryAcquire, &request)
                })
                .await;
            responses.replies.extend(added.replies);
        }
    }
    tally(members, responses)
}

pub async fn keep(members: &Members, request: &Request) -> Result<Reply> {
    let responses = members.broadcast(Operation::Keep, request).await;
    if lost_votes(members, &responses, request) >= members.majority() {
        return Ok(Reply::NotHeld);
    }
    let missing: Vec<_> = members
        .all()
        .iter()
        .filter(|member| !matches!(responses.reply_from(member), Some(Reply::Granted(_))))
        .collect();
    let reply = tally(members, responses)?;
    if reply != Reply::NotHeld {
        // A kept hold is never renewed, so this is the last chance to extend it to all members.
        let short = Request {
            lease: request.handoff_lease(),
            ..request.clone()
        };
        for member in missing {
            member.send_detached(Operation::TryAcquire, &short);
            member.send_detached(Operation::Keep, request);
        }
    }
    Ok(reply)
}

/// Releases or revokes a ticket on a majority, and on the remaining members in the background.
pub async fn release(members: &Members, operation: Operation, request: &Request) -> Result<Reply> {
    // A queue entry is found by its full text, which includes the lease that `acquire` requested.
    let request = Request {
        lease: vote_lease(request),
        ..request.clone()
    };
    let responses = members.broadcast(operation, &request).await;
    if responses.replies.len() < members.majority() {
        return Err(members.no_quorum(responses.errors));
    }
    for member in members.all() {
        if responses.reply_from(member).is_none() {
            member.release_eventually(operation, request.clone());
        }
    }
    if lost_votes(members, &responses, &request) > members.fault_tolerance() {
        Ok(Reply::NotHeld)
    } else {
        Ok(Reply::Released)
    }
}

/// Counts the members that lack the hold, or that have it only because a renewal undid a revocation.
fn lost_votes(members: &Members, responses: &Responses<Reply>, request: &Request) -> usize {
    let is_lost = |member: &&Member| {
        responses.reply_from(member) == Some(Reply::NotHeld)
            || member.revocations.was_revoked_and_restored(request)
    };
    members.all().iter().filter(is_lost).count()
}

/// Decides whether a majority has the hold. Fails if the missing replies could change the outcome.
fn tally(members: &Members, responses: Responses<Reply>) -> Result<Reply> {
    let has_majority = responses.grants().count() >= members.majority();
    match responses.grants().max_by_key(|grant| grant.is_contended) {
        Some(grant) if has_majority => Ok(Reply::Granted(grant)),
        _ if responses.not_held_count() > members.fault_tolerance() => Ok(Reply::NotHeld),
        _ => Err(members.no_quorum(responses.errors)),
    }
}
