//! Makes one call of the lock script, and decodes a reply for each of its requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use smallvec::SmallVec;

use super::encode::{self, Item, OperationNames};
use crate::backend::policy::ConnectionPolicy;
use crate::backend::redis::connection::{CLOSED, UNREPLICATED};
use crate::backend::redis::epoch::gate::Access;
use crate::backend::redis::error::{classify_caught, explain_foreign_data};
use crate::backend::redis::eviction::Eviction;
use crate::backend::redis::keys::{Keys, hash_slot};
use crate::backend::redis::polling::Polling;
use crate::backend::redis::receipts::ReceiptAccess;
use crate::backend::redis::router::Router;
use crate::backend::redis::scripts::{self, Route, ScriptCall};
use crate::backend::redis::token_scale::TokenScale;
use crate::protocol::{
    BackendError, Cause, Operation, Reply, Request, Result, Strings, TOKENS_PER_GRANT, TokenHint,
    codec,
};

/// Enough for the keys and the ticket, with typical names.
const BYTES_PER_REQUEST: usize = 192;
const EPOCH_BYTES: usize = 80;

pub type Replies = SmallVec<[Result<Reply>; 1]>;

/// An operation of the lock script.
#[derive(Clone, Copy)]
pub enum LockCommand {
    Apply(Operation),
    /// Has a single reply, and cannot share a call with other commands.
    AcquireAll,
    /// Cannot share a call either. The token is the holder's.
    Reclaim {
        token: i64,
        age: Duration,
    },
}

impl LockCommand {
    fn writes_receipt(self) -> bool {
        matches!(self, Self::Apply(Operation::Finish))
    }

    fn needs_only_the_hold(self) -> bool {
        matches!(
            self,
            Self::Apply(
                Operation::Renew
                    | Operation::Assign
                    | Operation::Keep
                    | Operation::PrepareDetach
                    | Operation::Detach
            ) | Self::Reclaim { .. }
        )
    }
}

pub struct Executor {
    pub router: Arc<Router>,
    pub keys: Keys,
    pub names: OperationNames,
    /// The minimum for new tokens. It keeps them rising after a failover to a server whose clock
    /// is behind.
    pub token_floor: Arc<AtomicI64>,
    pub token_scale: TokenScale,
    pub polling: Polling,
    pub eviction: Arc<Eviction>,
    pub policy: ConnectionPolicy,
    pub receipts: ReceiptAccess,
}

impl Executor {
    /// Returns the lock's cluster slot, or `None` if any locks can share a call.
    pub(super) fn slot(&self, lock: &str) -> Option<u16> {
        (!self.router.allows_multi_key_calls()).then(|| hash_slot(&self.keys.lock(lock)))
    }

    /// Returns whether a call for this lock would be sent without waiting for a connection or its gate.
    pub(super) fn is_connected(&self, lock: &str) -> bool {
        match &*self.router {
            Router::Single(connection) => connection.accepts_requests(),
            Router::Cluster(cluster) => {
                cluster.accepts_requests_else_refresh(&self.keys.lock(lock))
            }
        }
    }

    /// Sends at least one request on the first poll. The outer error is that of the whole call.
    pub(super) async fn run(&self, requests: &[(LockCommand, &Request)]) -> Result<Replies> {
        let client_floor = self.token_floor.load(Relaxed);
        let mut call = self.encode(requests, client_floor);
        let lines = self.router.eval(&mut call).await;
        // In a batch, the denied key can be that of another request.
        if matches!(requests, [(command, _)] if command.writes_receipt()) {
            self.receipts.record(&lines);
        }
        let lines = lines.map_err(|cause| explain_foreign_data(cause, call.keys()))?;

        let expected = match requests[0].0 {
            LockCommand::Apply(_) => requests.len(),
            LockCommand::AcquireAll | LockCommand::Reclaim { .. } => 1,
        };
        if lines.len() != expected {
            return Err(codec::unexpected_reply(&lines.to_vec().join(", ")));
        }
        let decode = |(line, &(command, request)): (&str, _)| {
            self.decode(line, command, self.item(command, request, client_floor))
        };
        Ok(lines.iter().zip(requests).map(decode).collect())
    }

    fn encode(&self, requests: &[(LockCommand, &Request)], client_floor: i64) -> ScriptCall {
        let count = requests.len();
        let with_receipt = requests.iter().filter(|(command, _)| command.writes_receipt());
        let receipts = with_receipt.clone().count();
        let key_count = 2 * count + receipts;
        let bytes = (count + receipts + 1) * BYTES_PER_REQUEST + EPOCH_BYTES;
        let buffer = Strings::with_capacity(key_count + count + 7, bytes);
        let mut call = ScriptCall::start(self.polling.select(&scripts::LOCK), key_count, buffer);
        for (_, request) in requests {
            self.keys.write_lock_and_queue(&request.lock, &mut call.command);
        }
        for (_, request) in with_receipt {
            call.command.push_with(|key| self.keys.write_receipt(request, key));
        }
        let item = |&(command, request)| self.item(command, request, client_floor);
        match requests {
            [(LockCommand::Reclaim { token, age }, request)] => {
                let token = self.token_scale.stored(*token);
                encode::write_reclaim(request, token, *age, &mut call.command);
            }
            _ => encode::write_arguments(requests.iter().map(item), &mut call.command),
        }
        let is_for_holder = requests.iter().all(|(command, _)| command.needs_only_the_hold());
        call.access = Some(if is_for_holder {
            Access::Holder
        } else {
            Access::Rival
        });
        if matches!(requests, [(command, _)] if command.needs_only_the_hold()) {
            call.route = Route::FollowFirstKey;
        }
        call
    }

    fn item<'a>(&self, command: LockCommand, request: &'a Request, client_floor: i64) -> Item<'a> {
        let hint = request.token_hint;
        let uses_hint = command.needs_only_the_hold() || matches!(hint, Some(TokenHint::Match(_)));
        Item {
            operation: match command {
                LockCommand::Apply(operation) => self.names.name(operation, request),
                LockCommand::AcquireAll => "all",
                LockCommand::Reclaim { .. } => encode::RECLAIM,
            },
            request,
            token_floor: if let Some(since) = request.since {
                since.cast_signed()
            } else if uses_hint {
                codec::encode_token_hint(hint.map(|hint| self.token_scale.to_stored(hint)))
            } else {
                client_floor
            },
        }
    }

    fn decode(&self, line: &str, command: LockCommand, item: Item) -> Result<Reply> {
        let Request { lock, lease, .. } = item.request;
        if let Some(text) = line.strip_prefix("error ") {
            let keys = self.keys.lock_and_queue(lock);
            let keys = keys.iter().map(String::as_str);
            return Err(explain_foreign_data(self.request_error(text), keys));
        }
        if let Some(reason) = line.strip_prefix(UNREPLICATED) {
            return Err(BackendError::transient(reason));
        }
        if line == CLOSED {
            return Err(BackendError::recovering());
        }
        if let Some(limit) = line.strip_prefix("full ") {
            return Err(BackendError::permanent(format!(
                "lock {lock:?} has reached the limit of {limit} holders \
                 (spread them over several names, or acquire several permits at once)"
            )));
        }
        let mut reply = codec::decode_reply(line, *lease)?;
        let operation = match command {
            LockCommand::Apply(operation) => operation,
            LockCommand::AcquireAll => Operation::TryAcquire,
            LockCommand::Reclaim { .. } => Operation::Renew,
        };
        self.policy.observe(operation, item.request);
        if let Reply::Granted(grant) = &mut reply {
            // A token that came from the floor does not raise it. Otherwise a client that locks
            // many names would run ahead of the server's clock.
            if command.needs_only_the_hold() || grant.token > item.token_floor {
                self.token_floor.fetch_max(grant.token + TOKENS_PER_GRANT, Relaxed);
            }
            grant.token = self.token_scale.apply(grant.token);
            // Without events, a holder would not learn of waiters. Nor does it learn of an eviction.
            grant.is_contended |= self.polling.is_enabled() || self.eviction.is_exposed();
        }
        Ok(reply)
    }

    /// Classifies an error that the script caught, and that the connection has therefore not seen.
    fn request_error(&self, text: &str) -> BackendError {
        let error = classify_caught(text);
        if *error.cause() == Cause::ReadOnly {
            // The health check finds the server demoted, and reconnects.
            self.router.check_health();
        }
        self.router.on_error(error)
    }
}
