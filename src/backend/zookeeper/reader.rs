//! Reads queues from lists of children.

use std::sync::Arc;

use futures_util::future::try_join_all;

use super::client::{Client, Error};
use super::keys::{self, Keys};
use super::overflow;
use crate::backend::ephemeral::{Node, Queue, SharedReads};
use crate::protocol::{Request, Result, Selection};

pub struct Reader {
    keys: Keys,
    reads: SharedReads<ReadKey>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct ReadKey {
    /// Requests are ordered only within one connection.
    connection: usize,
    lock: Arc<str>,
}

impl Reader {
    pub fn new(keys: Keys) -> Self {
        Self {
            keys,
            reads: SharedReads::new(),
        }
    }

    /// Reads a queue as the connected server sees it after all earlier requests of `client`.
    pub async fn list_queue(&self, client: &Arc<Client>, request: &Request) -> Result<Queue> {
        let key = ReadKey {
            connection: Arc::as_ptr(client).addr(),
            lock: request.lock.clone(),
        };
        let (client, keys, lock) = (client.clone(), self.keys.clone(), request.lock.clone());
        let read = Box::pin(async move {
            let children = client.list_children(&keys.lock(&lock)).await?;
            let nodes = keys.parse_nodes(&lock, children.names);
            Ok(Queue {
                nodes: nodes.into(),
                revision: children.last_change,
            })
        });
        let mut queue = self.reads.read(key, read).await?;
        overflow::withhold_grant(&mut queue, request);
        Ok(queue)
    }

    pub async fn find_nodes(&self, client: &Client, selection: &Selection) -> Result<Vec<Node>> {
        let locks = client.after_quorum(self.find_locks(client, selection)).await??;
        let read_nodes = async |lock: String| {
            match client.list_children(&self.keys.lock(&lock)).await {
                Ok(children) => Ok(self.keys.parse_nodes(&lock, children.names)),
                // An unreadable znode belongs to another application.
                Err(Error::NoAuth) => Ok(Vec::new()),
                Err(error) => Err(error),
            }
        };
        let queues = try_join_all(locks.into_iter().map(read_nodes)).await?;
        Ok(queues.into_iter().flatten().collect())
    }

    /// Fails if the root is unreadable. That is how a wrong password shows when a client connects,
    /// because the server accepts any password as an identity.
    async fn find_locks(&self, client: &Client, selection: &Selection) -> Result<Vec<String>> {
        let root = self.keys.root();
        if let Selection::Name(name) = selection
            && !name.is_empty()
        {
            return match client.get_data(root).await {
                Ok(_) => Ok(vec![name.clone()]),
                Err(Error::NoNode) => Ok(Vec::new()),
                Err(error) => Err(error.into()),
            };
        }
        let names = client.list_children(root).await?.names;
        let locks = names.iter().filter_map(|name| keys::lock_name(name));
        Ok(locks.filter(|lock| selection.includes(lock)).collect())
    }
}
