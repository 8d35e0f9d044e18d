//! The subset of ZooKeeper's client protocol that locks need.
//!
//! The `zookeeper-client` crate accepts neither a stream nor a rustls configuration. Its own TLS
//! links a second crypto provider, and its reconnect backoff has no cap.
//!
//! * A request is queued when its future is first polled, and the server executes them in order.
//! * A request is never repeated, and a watch is never restored on a new connection.
//!
//! This file has the requests. `session.rs` opens a connection, and `connection.rs` serves it.
//! `activity.rs` explains how long a session can be relied on.

mod acl;
mod activity;
mod connection;
mod error;
mod session;
mod session_info;
mod settings;
mod wire;

use bytes::Bytes;
use futures_util::future::join;

pub use self::acl::Acl;
pub use self::connection::Client;
pub use self::error::Error;
use self::error::Result;
pub use self::session::Connector;
pub use self::settings::Settings;
use self::wire::{Decoder, Encoder, NO_WATCH, OpCode, Stat, request_for};
use crate::backend::ephemeral::Change;

const ANY_VERSION: i32 = -1;

#[derive(Clone, Copy)]
pub enum CreateMode {
    Persistent = 0,
    EphemeralSequential = 3,
    /// The server deletes a container some time after its last child.
    Container = 4,
}

#[derive(Default)]
pub struct Children {
    pub names: Vec<String>,
    /// The ID of the last transaction that added or removed a child (`pzxid`).
    pub last_change: i64,
}

impl Client {
    /// Creates an empty znode, and returns its path.
    pub async fn create(&self, path: &str, mode: CreateMode, acl: &Acl) -> Result<String> {
        let opcode = match mode {
            CreateMode::Container => OpCode::CreateContainer,
            _ => OpCode::Create,
        };
        let body = acl.encode(request_for(path).buffer("")).int(mode as i32);
        self.call(opcode, body).await?.string()
    }

    /// Creates a znode and its ancestors, unless they exist.
    pub async fn create_all(&self, path: &str, mode: CreateMode, acl: &Acl) -> Result<()> {
        let mut missing = vec![path];
        while let Some(path) = missing.pop() {
            match self.create(path, mode, acl).await {
                Ok(_) | Err(Error::NodeExists) => {}
                Err(Error::NoNode) => {
                    let (parent, _) = path.rsplit_once('/').ok_or(Error::NoNode)?;
                    missing.extend([path, parent]);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub async fn delete(&self, path: &str, version: Option<i32>) -> Result<()> {
        let body = request_for(path).int(version.unwrap_or(ANY_VERSION));
        self.call(OpCode::Delete, body).await.map(drop)
    }

    pub async fn get_data(&self, path: &str) -> Result<(Bytes, Stat)> {
        let mut reply = self.call(OpCode::GetData, request_for(path).boolean(NO_WATCH)).await?;
        Ok((reply.buffer()?, reply.stat()?))
    }

    pub async fn set_data(&self, path: &str, data: &[u8], version: Option<i32>) -> Result<()> {
        let body = request_for(path).buffer(data).int(version.unwrap_or(ANY_VERSION));
        self.call(OpCode::SetData, body).await.map(drop)
    }

    /// Deletes one znode and writes another, in one transaction.
    pub async fn delete_and_set_data(
        &self,
        old: Unchanged<'_>,
        new: Unchanged<'_>,
        data: &[u8],
    ) -> Result<()> {
        let body = step(Encoder::default(), OpCode::Delete).buffer(old.path).int(old.version);
        let body = step(body, OpCode::SetData).buffer(new.path).buffer(data).int(new.version);
        let mut reply = self.call(OpCode::Multi, end_of_steps(body)).await?;
        if reply.int()? == OpCode::Delete as i32 {
            return Ok(());
        }
        // Each step has failed with a code, which is 0 before the step that caused the failure.
        let (_is_end, code, _same_code) = (reply.boolean()?, reply.int()?, reply.int()?);
        Error::check(code)?;
        let (_opcode, _is_end) = (reply.int()?, reply.boolean()?);
        Error::check(reply.int()?).and(Err(Error::Malformed))
    }

    pub async fn get_acl(&self, path: &str) -> Result<(Acl, Stat)> {
        let mut reply = self.call(OpCode::GetAcl, request_for(path)).await?;
        Ok((Acl::decode(&mut reply)?, reply.stat()?))
    }

    /// Lists a znode's children as the connected server sees them. A missing znode has none.
    pub async fn list_children(&self, path: &str) -> Result<Children> {
        match self.call(OpCode::GetChildren2, request_for(path).boolean(NO_WATCH)).await {
            Ok(mut reply) => Ok(Children {
                names: reply.list(Decoder::string)?,
                last_change: reply.stat()?.pzxid,
            }),
            Err(Error::NoNode) => Ok(Children::default()),
            Err(error) => Err(error),
        }
    }

    /// Watches a znode's data and existence, from this point in the order of requests.
    pub fn watch_data(&self, path: &str) -> Change {
        self.watch(OpCode::GetData, path)
    }

    /// Watches a znode's list of children, from this point in the order of requests.
    pub fn watch_children(&self, path: &str) -> Change {
        self.watch(OpCode::GetChildren2, path)
    }

    /// Makes `read` linearizable, and proves that the session is still alive.
    ///
    /// `sync` is not enough, because a deposed leader answers it on its own. This instead commits a
    /// transaction that changes nothing, and pipelines the read behind it.
    pub async fn after_quorum<T>(&self, read: impl Future<Output = T>) -> Result<T> {
        let transaction =
            end_of_steps(step(Encoder::default(), OpCode::Check).buffer("/").int(ANY_VERSION));
        let (reply, output) = join(self.call(OpCode::Multi, transaction), read).await;
        let mut reply = reply?;
        let (_opcode, _is_end) = (reply.int()?, reply.boolean()?);
        match Error::check(reply.int()?) {
            // The root may be unreadable, but a failed transaction is also committed by a quorum.
            Ok(()) | Err(Error::NoAuth) => Ok(output),
            Err(error) => Err(error),
        }
    }
}

/// A znode that must still have this version.
#[derive(Clone, Copy)]
pub struct Unchanged<'a> {
    pub path: &'a str,
    pub version: i32,
}

/// Adds the header of a transaction's step: its opcode, whether it is the end marker, and an error code.
fn step(transaction: Encoder, opcode: OpCode) -> Encoder {
    transaction.int(opcode as i32).boolean(false).int(-1)
}

fn end_of_steps(transaction: Encoder) -> Encoder {
    transaction.int(-1).boolean(true).int(-1)
}
