//! The trait that every backend implements.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use tokio::sync::mpsc::UnboundedReceiver;

use super::capabilities::{Capabilities, Feature};
use super::error::Result;
use super::inspect::{LockInfo, TicketInfo};
use super::pending::PendingReply;
use super::reply::{Event, Reply};
use super::request::{Operation, Request};
use super::{Check, Claim, LostWrites};
use crate::clock::{self, Clock};

/// An opened backend and the stream of its events.
pub struct BackendHandle {
    pub backend: Arc<dyn Backend>,
    pub events: UnboundedReceiver<Event>,
}

/// One server's diagnostics.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    pub address: String,
    /// `key:value` lines, as in the reply to Redis's `INFO`.
    pub report: Result<String>,
}

/// The outcome of writing a fenced value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FencedWrite {
    Written,
    /// Rejected, because a larger token is stored.
    Stale,
}

/// The outcome of reading a fenced value with a token.
#[derive(Debug)]
pub enum FencedRead {
    /// The token is stored.
    Current(Option<String>),
    /// Rejected, because a larger token is stored.
    Stale,
}

/// The failures that a backend for tests can simulate.
pub trait FaultInjection: Send + Sync {
    /// Starts or ends an outage for this client.
    fn set_reachable(&self, is_reachable: bool);

    /// Removes a ticket's hold at once, even during an outage.
    fn forget(&self, request: &Request);
}

/// One client's access to the service that stores the locks.
///
/// A request is sent when its future is first polled, and requests arrive in that order for as long
/// as the connection lasts. Only a renewal may overtake others, unless they are for its ticket. A
/// request whose future was dropped may still be executed, so a caller that drops one must release
/// the ticket.
///
/// A backend must implement [`capabilities`](Self::capabilities), [`call`](Self::call) and
/// [`inspect`](Self::inspect). The other methods have defaults:
///
/// | Group | Override it if the backend |
/// |---|---|
/// | Description | Has a clock of its own. Its constant facts belong in [`Capabilities`] |
/// | Lock requests | Can send a request sooner or several at once, or keeps receipts |
/// | Connection | Has a server |
/// | Listings | Can list one lock, or only its holders, without a scan |
/// | Fencing | Declares the [`Feature`] for it |
/// | Load | Lets waiters back off, has shards, or limits a client's tickets |
/// | Tools | Has something to tell `lockwright doctor`, or simulates faults |
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    // ----- Description -----

    fn capabilities(&self) -> Capabilities;

    /// Returns the clock that the client measures leases with. It must advance whenever the
    /// server's clock does.
    fn clock(&self) -> Clock {
        clock::now
    }

    // ----- Lock requests -----

    /// Executes one operation.
    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply>;

    /// Like [`call`](Self::call), but sends the request before it returns.
    fn submit(self: Arc<Self>, operation: Operation, request: &Request) -> PendingReply {
        let request = request.clone();
        PendingReply::start(async move { self.call(operation, &request).await })
    }

    /// Renews several holds that have the same lease, and returns their replies in order.
    async fn renew_batch(&self, requests: &[Request]) -> Vec<Result<Reply>> {
        join_all(requests.iter().map(|request| self.call(Operation::Renew, request))).await
    }

    /// Renews a hold after [`Event::DataLost`], and restores it if the server has lost it. Replies
    /// `NotHeld` if the hold had ended, or the client is too late.
    async fn reclaim(&self, claim: &Claim) -> Result<Reply> {
        self.call(Operation::Renew, &claim.request).await
    }

    /// Atomically acquires several uncontended locks under one token, or replies `Busy` and changes
    /// nothing. The requests differ only in lock and ticket.
    ///
    /// This is an optimization: after `Busy`, the engine acquires the locks one by one.
    async fn try_acquire_all(&self, _requests: &[Request]) -> Result<Reply> {
        Ok(Reply::Busy)
    }

    /// Returns whether the client's receipt for the lock is that of this ticket's [`Operation::Finish`].
    /// It must also answer while the server waits for its holders.
    async fn has_receipt(&self, _request: &Request) -> Result<bool> {
        Ok(false)
    }

    /// Deletes these tickets' receipts, but not those that have replaced them. Any that it fails to
    /// delete expire.
    async fn discard_receipts(&self, _requests: &[Request]) {}

    // ----- Connection -----

    /// Returns whether a new request is worth sending now.
    ///
    /// Redlock, etcd and ZooKeeper accept requests until they are closed. A cluster always returns
    /// `true`, because the answer depends on the key.
    fn accepts_requests(&self) -> bool {
        true
    }

    /// Like [`accepts_requests`](Self::accepts_requests), for the server that stores the lock `name`.
    /// If it is `false`, a lookup with `read_through_after` bypasses its cache without waiting.
    ///
    /// A backend that returns `false` must be trying to reconnect, since no failed request may follow.
    /// A cluster therefore refreshes its slots.
    fn accepts_requests_for(&self, _name: &str) -> bool {
        self.accepts_requests()
    }

    /// Returns whether the client is connected to the servers that could grant the lock `name`.
    /// `fail_fast` depends on this.
    fn is_reachable(&self, name: &str) -> bool {
        self.accepts_requests_for(name)
    }

    /// Returns whether the server that stores `name` is connected, but still waits for its holders
    /// after [`Event::DataLost`].
    fn is_recovering(&self, _name: &str) -> bool {
        false
    }

    /// Checks connectivity and permissions by revoking a ticket that does not exist.
    async fn ping(&self, client_id: &str) -> Result<()> {
        // The client ID serves as a lock name that no other program uses.
        let request = Request::for_ticket(client_id, &format!("{client_id}:0"));
        self.call(Operation::Revoke, &request).await.map(drop)
    }

    /// Starts a health check. An unresponsive server results in [`Event::Disconnected`].
    fn check_health(&self) {}

    /// Returns which grants and renewals of `name` a new primary could lack, from
    /// [`Event::Unconfirmed`] until its server is confirmed again.
    fn possibly_lost(&self, _name: &str) -> Option<LostWrites> {
        None
    }

    /// Returns for how much longer a replaced primary may grant `name`, once a hold has expired there.
    /// It is less than [`GATE`](super::timing::GATE).
    fn time_left_to_old_primary(&self, _name: &str) -> Duration {
        Duration::ZERO
    }

    /// Precedes each write. At the first, the backend checks whether its server has gained a replica.
    fn track_replication(&self) {}

    /// Returns whether an [`Event::PrimaryChanged`] can concern a write that starts now.
    fn reports_lost_writes(&self) -> bool {
        self.capabilities().can_change_primary
    }

    /// Ends the backend's tasks and connections for good, as dropping it does. Idempotent.
    ///
    /// Later calls fail at once with [`Cause::Closed`](super::Cause::Closed), and those in flight
    /// fail soon after. No ticket is released: a hold that remains lasts until its lease expires.
    fn close(&self) {}

    /// Opens the same servers on the current runtime, for releases only, after the backend's own
    /// runtime has shut down. It skips whatever this backend has already checked or discovered.
    fn reopen_for_exit(&self) -> Option<BackendHandle> {
        None
    }

    // ----- Listings -----

    /// Lists the locks that have holders or waiters and match a pattern such as `order:*`.
    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>>;

    /// Like [`inspect`](Self::inspect) for one name, which may contain `*`.
    ///
    /// The default scans for a name with `*`, so a backend with a server overrides it.
    async fn inspect_named(&self, name: &str) -> Result<Vec<LockInfo>> {
        let mut locks = self.inspect(name).await?;
        locks.retain(|lock| lock.name == name);
        Ok(locks)
    }

    /// Like [`inspect_named`](Self::inspect_named), but may leave out the waiters, of which there can
    /// be thousands.
    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.inspect_named(name).await
    }

    /// Like [`inspect_holders`](Self::inspect_holders), for a decision that rests on a holder's absence.
    /// A backend that is in doubt lists the ticket or fails, instead of leaving it out.
    async fn inspect_possible_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.inspect_holders(name).await
    }

    // ----- Fencing -----

    /// Writes a fenced value, unless a larger token is stored.
    async fn write_fenced(&self, _name: &str, _token: i64, _value: &str) -> Result<FencedWrite> {
        Err(self.capabilities().unsupported(Feature::FencedValues))
    }

    /// Like [`write_fenced`](Self::write_fenced), for the short record of work that has already run.
    /// A server that is out of memory accepts it if it can, since the work would otherwise be repeated.
    async fn write_record(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.write_fenced(name, token, value).await
    }

    /// Fails if the server is too full for a [record](Self::write_record) under `name`. Only a backend
    /// that can pass a lock to a waiter without writing has to check.
    async fn ensure_writable(&self, _name: &str) -> Result<()> {
        Ok(())
    }

    /// Removes a fenced value under the same condition, and keeps its token.
    async fn delete_fenced(&self, _name: &str, _token: i64) -> Result<FencedWrite> {
        Err(self.capabilities().unsupported(Feature::FencedDelete))
    }

    /// Reads a fenced value under the same condition, and stores `token`, even if there is no value. No
    /// write with a lower token can follow the read.
    async fn fence_and_read(&self, _name: &str, _token: i64) -> Result<FencedRead> {
        Err(self.capabilities().unsupported(Feature::FencedValues))
    }

    /// Reads a fenced value.
    async fn read_fenced(&self, _name: &str) -> Result<Option<String>> {
        Err(self.capabilities().unsupported(Feature::FencedValues))
    }

    /// Returns the names of the fenced values that match a pattern with a `*`, in any order. They
    /// may include deleted values and duplicates.
    #[allow(dead_code, reason = "used only by the CLI")]
    async fn list_fenced(&self, _pattern: &str) -> Result<Vec<String>> {
        Err(self.capabilities().unsupported(Feature::FencedValues))
    }

    /// Returns a statement that fails unless all `tickets` hold their locks, and otherwise blocks
    /// other holders until its transaction ends.
    fn fence_sql(&self, _tickets: &[&str]) -> Result<String> {
        Err(self.capabilities().unsupported(Feature::TransactionFencing))
    }

    // ----- Load -----

    /// Returns how long ago any waiter for `name` sent a request, or `None` if that is unknown.
    async fn queue_idle_time(&self, _name: &str) -> Result<Option<Duration>> {
        Ok(None)
    }

    /// Returns whether one server stores both locks, as far as the client knows.
    fn is_same_shard(&self, _name: &str, _other: &str) -> bool {
        true
    }

    /// Returns whether the client has used most of the room that the backend has for its tickets.
    /// Caches then stop growing, which leaves the rest to locks.
    fn is_near_quota(&self) -> bool {
        false
    }

    // ----- Tools -----

    /// Collects diagnostics from each server.
    async fn server_info(&self) -> Result<Vec<ServerInfo>> {
        Ok(Vec::new())
    }

    /// Checks the server's version, durability settings and permissions. Redis servers are checked
    /// from their [`server_info`](Self::server_info) instead.
    #[allow(dead_code, reason = "used only by the CLI")]
    async fn diagnose(&self) -> Result<Vec<Check>> {
        Ok(Vec::new())
    }

    fn faults(self: Arc<Self>) -> Option<Arc<dyn FaultInjection>> {
        None
    }
}

impl dyn Backend {
    /// Returns the first result of [`inspect_named`](Backend::inspect_named).
    pub async fn inspect_one(&self, name: &str) -> Result<Option<LockInfo>> {
        Ok(self.inspect_named(name).await?.into_iter().next())
    }

    /// Returns the holders that [`inspect_possible_holders`](Backend::inspect_possible_holders) lists.
    pub async fn possible_holders(&self, name: &str) -> Result<Vec<TicketInfo>> {
        let locks = self.inspect_possible_holders(name).await?;
        Ok(locks.into_iter().flat_map(|lock| lock.holders).collect())
    }

    /// Returns the holders that [`inspect_holders`](Backend::inspect_holders) lists.
    pub async fn holders(&self, name: &str) -> Result<Vec<TicketInfo>> {
        let locks = self.inspect_holders(name).await?;
        Ok(locks.into_iter().flat_map(|lock| lock.holders).collect())
    }
}
