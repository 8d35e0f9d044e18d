//! Majority voting over independent backends. A *vote* is one member's grant.
//!
//! Clients collect votes in the same member order, and queue at the first member where the lock is
//! held. They therefore share one FIFO queue instead of splitting the vote and retrying.
//!
//! Waiting cannot deadlock. A vote starts with the short handoff lease, and a client that is queued
//! at one member does not refresh its votes at later members, so those expire. A member that
//! has missed a release is passed over: see `leftovers.rs`.
//!
//! Start with `acquire.rs`; `hold.rs` renews and releases. The simulation compiles this folder on
//! its own, so it may import only `protocol`, `sync`, `clock` and `error`.

mod acquire;
mod backlog;
mod hold;
mod inspect;
mod leftovers;
mod member;
mod revocations;
mod voting;

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use tokio::sync::mpsc::unbounded_channel;

use self::inspect::MissingVote;
use self::member::Member;
use self::voting::Members;
use crate::clock::Clock;
use crate::protocol::{
    Backend, BackendHandle, Capabilities, Check, Closer, Feature, LockInfo, Operation, Reply,
    Request, Result, ServerInfo,
};

/// Counting semaphores would be unsafe: three servers with two permits each have enough votes to
/// give three clients a majority.
const FEATURES: &[Feature] = &[
    Feature::Semaphores,
    Feature::FairRwLocks,
    Feature::KeptHolds,
    Feature::RemoteReentry,
    Feature::Assign,
    Feature::ContentionEvents,
];

const CAPABILITIES: Capabilities = Capabilities {
    acquires_in_steps: true,
    ..Capabilities::new("Redlock", FEATURES)
};

pub struct Quorum {
    members: Members,
    closer: Closer,
}

impl Quorum {
    /// Combines `servers` into one backend. All clients must pass them in the same order.
    pub fn open(servers: Vec<BackendHandle>) -> BackendHandle {
        let (sender, events) = unbounded_channel();
        let closer = Closer::default();
        let members = servers
            .into_iter()
            .map(|server| Member::start(server, sender.clone(), closer.signal()));
        let members = Members::new(members.collect());
        BackendHandle {
            backend: Arc::new(Self { members, closer }),
            events,
        }
    }
}

#[async_trait]
impl Backend for Quorum {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn clock(&self) -> Clock {
        self.members.all()[0].backend.clock()
    }

    fn accepts_requests(&self) -> bool {
        !self.closer.signal().is_closed()
    }

    fn is_reachable(&self, _: &str) -> bool {
        self.accepts_requests() && self.members.connected_count() >= self.members.majority()
    }

    fn close(&self) {
        self.closer.close();
        for member in self.members.all() {
            member.backend.close();
        }
    }

    fn reopen_for_exit(&self) -> Option<BackendHandle> {
        let members = self.members.all().iter();
        let servers = members.map(|member| member.backend.reopen_for_exit());
        servers.collect::<Option<_>>().map(Self::open)
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.closer.signal().ensure_open()?;
        let members = &self.members;
        match operation {
            Operation::Acquire | Operation::TryAcquire | Operation::Reenter => {
                acquire::acquire(members, operation, request).await
            }
            Operation::Renew | Operation::Assign => hold::renew(members, operation, request).await,
            Operation::PrepareDetach | Operation::Detach | Operation::Transfer => {
                Err(CAPABILITIES.unsupported(Feature::Transfer))
            }
            Operation::PrepareResize | Operation::Resize | Operation::ReadSize => {
                Err(CAPABILITIES.unsupported(Feature::Resize))
            }
            Operation::Keep => hold::keep(members, request).await,
            Operation::Release | Operation::Finish | Operation::Revoke => {
                hold::release(members, operation, request).await
            }
        }
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        self.closer.signal().ensure_open()?;
        inspect::inspect(&self.members, MissingVote::Against, |backend| {
            backend.inspect(pattern)
        })
        .await
    }

    async fn inspect_named(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.closer.signal().ensure_open()?;
        inspect::inspect(&self.members, MissingVote::Against, |backend| {
            backend.inspect_named(name)
        })
        .await
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.closer.signal().ensure_open()?;
        inspect::inspect(&self.members, MissingVote::Against, |backend| {
            backend.inspect_holders(name)
        })
        .await
    }

    async fn inspect_possible_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.closer.signal().ensure_open()?;
        inspect::inspect(&self.members, MissingVote::InFavor, |backend| {
            backend.inspect_holders(name)
        })
        .await
    }

    async fn server_info(&self) -> Result<Vec<ServerInfo>> {
        let members = self.members.all().iter();
        let reports = try_join_all(members.map(|member| member.backend.server_info())).await?;
        Ok(reports.concat())
    }

    async fn diagnose(&self) -> Result<Vec<Check>> {
        let text =
            "partitions: cannot cause two holders (row \"Redlock\" in docs/backends/redis.md)";
        let members = self.members.all().iter();
        let mut checks =
            try_join_all(members.map(|member| member.backend.diagnose())).await?.concat();
        checks.push(Check::Passed(text.to_owned()));
        Ok(checks)
    }
}
