//! Subscriptions to the shard channels of a Redis 7 cluster, for both key formats.
//!
//! They only save time or traffic. The caller repeats one that fails or is lost, and a waiter's next
//! recheck makes up for the messages that it has missed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::backend::redis::connection::Connection;
use crate::protocol::{BackendError, Cause, Result};
use crate::runtime;
use crate::runtime::try_join_all;

/// A slot that moves away and back between two rechecks loses its subscriptions unnoticed.
const RESUBSCRIBE_AFTER: Duration = Duration::from_secs(30);

/// Records when, and on which socket, the server confirmed a subscription.
#[derive(Clone, Copy)]
pub struct Confirmation {
    generation: u64,
    at: Instant,
}

/// Subscribes to `channels` on `node`, unless the `previous` subscription can still be trusted.
/// Returns the new confirmation, if any. Only a missing permission is an error.
pub async fn subscribe(
    node: &Connection,
    channels: &[String],
    previous: Option<Confirmation>,
) -> Result<Option<Confirmation>> {
    // A reconnect can take long, and the caller's deadline may pass meanwhile.
    let is_usable = |it: &Arc<Connection>| it.is_connected() || it.is_starting();
    let Some(connection) = node.sharded().filter(is_usable) else {
        return Ok(None);
    };
    let (generation, at) = (connection.generation(), Instant::now());
    if previous.is_some_and(|it| it.generation == generation && at < it.at + RESUBSCRIBE_AFTER) {
        return Ok(None);
    }
    let commands: Vec<_> = channels.iter().map(|it| ["SSUBSCRIBE", it]).collect();
    match try_join_all(commands.iter().map(|command| connection.send(command))).await {
        Ok(_) => Ok(Some(Confirmation { generation, at })),
        Err(error @ BackendError::Permanent(_)) if *error.cause() == Cause::Denied => Err(error),
        Err(_) => Ok(None),
    }
}

/// Sends the command before it returns, so that it cannot cancel a later subscription.
pub fn unsubscribe(node: &Connection, channel: &str) {
    if let Some(connection) = node.sharded_if_open().filter(|it| it.is_connected()) {
        let channel = channel.to_owned();
        runtime::send_now(async move { connection.send(&["SUNSUBSCRIBE", &channel]).await });
    }
}
