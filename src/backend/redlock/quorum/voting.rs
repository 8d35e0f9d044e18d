//! Sending a request to several members, and counting the replies.

use std::time::Duration;

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::member::Member;
use crate::protocol::{
    Backend, BackendError, Cause, Grant, MAX_LEASE, Operation, Reply, Request, Result,
};

/// How long to wait for the remaining members once a majority has replied.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);

/// The members of a quorum, in voting order.
pub struct Members(Vec<Member>);

/// The results that arrived in time.
pub struct Responses<'a, T> {
    pub replies: Vec<Response<'a, T>>,
    pub errors: Vec<BackendError>,
}

pub struct Response<'a, T> {
    pub member: &'a Member,
    pub reply: T,
}

impl Members {
    pub fn new(members: Vec<Member>) -> Self {
        Self(members)
    }

    pub fn all(&self) -> &[Member] {
        &self.0
    }

    pub fn majority(&self) -> usize {
        self.0.len() / 2 + 1
    }

    /// Returns how many members a majority can do without.
    pub fn fault_tolerance(&self) -> usize {
        self.0.len() - self.majority()
    }

    fn connected(&self) -> impl Iterator<Item = &Member> {
        self.0.iter().filter(|member| member.backend.accepts_requests())
    }

    pub fn connected_count(&self) -> usize {
        self.connected().count()
    }

    /// Returns the connected members. If they are not a majority, returns all members, because the
    /// others may be about to connect.
    pub fn candidates(&self) -> Vec<&Member> {
        let connected: Vec<_> = self.connected().collect();
        if connected.len() < self.majority() {
            self.0.iter().collect()
        } else {
            connected
        }
    }

    /// Sends an operation to all candidates concurrently.
    pub async fn broadcast(&self, operation: Operation, request: &Request) -> Responses<'_, Reply> {
        self.gather(self.candidates(), |backend| {
            backend.call(operation, request)
        })
        .await
    }

    /// Calls `targets` concurrently, until all are done or shortly after a majority has replied.
    pub async fn gather<'a, T, F>(
        &self,
        targets: Vec<&'a Member>,
        call: impl Fn(&'a dyn Backend) -> F,
    ) -> Responses<'a, T>
    where
        F: Future<Output = Result<T>>,
    {
        let start = |member: &'a Member| call(&*member.backend).map(move |result| (member, result));
        let mut calls: FuturesUnordered<_> = targets.into_iter().map(start).collect();
        let mut replies = Vec::new();
        let mut errors = Vec::new();
        // Until there is a majority, only the members' own timeouts apply.
        let mut deadline = Instant::now() + MAX_LEASE;
        while let Ok(Some((member, result))) = timeout_at(deadline, calls.next()).await {
            match result {
                Ok(reply) => replies.push(Response { member, reply }),
                Err(error) => errors.push(error),
            }
            if replies.len() == self.majority() {
                deadline = Instant::now() + STRAGGLER_TIMEOUT;
            }
        }
        Responses { replies, errors }
    }

    /// Returns the error for a missing majority. It is permanent if permanent errors alone rule a
    /// majority out.
    pub fn no_quorum(&self, errors: Vec<BackendError>) -> BackendError {
        let mut permanent =
            errors.iter().filter(|error| matches!(error, BackendError::Permanent(_)));
        if let Some(error) = permanent.nth(self.fault_tolerance()) {
            return error.clone();
        }
        let first = errors.first();
        let detail = first.map(|error| format!("; first error: {error}"));
        // A caller that gives up on a stopped server also gives up on a stopped quorum.
        let cause = match first {
            Some(error) if error.is_connection_refused() => Cause::ConnectionRefused,
            _ => Cause::Other,
        };
        BackendError::transient(format!(
            "no quorum: {} of {} servers are connected and {} must agree{}",
            self.connected_count(),
            self.0.len(),
            self.majority(),
            detail.unwrap_or_default()
        ))
        .with_cause(cause)
    }
}

impl Responses<'_, Reply> {
    pub fn grants(&self) -> impl Iterator<Item = Grant> {
        self.replies.iter().filter_map(|response| match response.reply {
            Reply::Granted(grant) => Some(grant),
            _ => None,
        })
    }

    pub fn not_held_count(&self) -> usize {
        self.replies.iter().filter(|response| response.reply == Reply::NotHeld).count()
    }

    pub fn reply_from(&self, member: &Member) -> Option<Reply> {
        self.replies
            .iter()
            .find(|response| std::ptr::eq(response.member, member))
            .map(|response| response.reply)
    }
}
