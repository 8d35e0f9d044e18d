//! A [`Backend`] that spreads names over several others, as a cluster does.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::mpsc::unbounded_channel;

use crate::clock::Clock;
use crate::protocol::{
    Backend, BackendHandle, Capabilities, Claim, FencedWrite, LockInfo, LostWrites, Operation,
    Reply, Request, Result,
};

struct Shards(Vec<Arc<dyn Backend>>);

/// Names that differ by one in a single character are on different shards.
pub fn shard_of(name: &str, shards: usize) -> usize {
    name.bytes().map(usize::from).sum::<usize>() % shards
}

/// Like the Redis backend, it reports each shard's disconnect as one of the whole client.
pub fn open(mut handles: Vec<BackendHandle>) -> BackendHandle {
    if handles.len() == 1 {
        return handles.remove(0);
    }
    let (merged, events) = unbounded_channel();
    let backend = Arc::new(Shards(
        handles.iter().map(|it| it.backend.clone()).collect(),
    ));
    for BackendHandle { mut events, .. } in handles {
        let merged = merged.clone();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                let _ = merged.send(event);
            }
        });
    }
    BackendHandle { backend, events }
}

impl Shards {
    fn of(&self, name: &str) -> &dyn Backend {
        &*self.0[shard_of(name, self.0.len())]
    }
}

#[async_trait]
impl Backend for Shards {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            renewal_batch_size: 1,
            is_sharded: true,
            ..self.0[0].capabilities()
        }
    }

    fn clock(&self) -> Clock {
        self.0[0].clock()
    }

    fn accepts_requests_for(&self, name: &str) -> bool {
        self.of(name).accepts_requests()
    }

    fn is_recovering(&self, name: &str) -> bool {
        self.of(name).is_recovering(name)
    }

    fn possibly_lost(&self, name: &str) -> Option<LostWrites> {
        self.of(name).possibly_lost(name)
    }

    fn time_left_to_old_primary(&self, name: &str) -> Duration {
        self.of(name).time_left_to_old_primary(name)
    }

    fn check_health(&self) {
        self.0.iter().for_each(|shard| shard.check_health());
    }

    async fn queue_idle_time(&self, name: &str) -> Result<Option<Duration>> {
        self.of(name).queue_idle_time(name).await
    }

    fn is_same_shard(&self, name: &str, other: &str) -> bool {
        shard_of(name, self.0.len()) == shard_of(other, self.0.len())
    }

    fn close(&self) {
        self.0.iter().for_each(|shard| shard.close());
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.of(&request.lock).call(operation, request).await
    }

    async fn reclaim(&self, claim: &Claim) -> Result<Reply> {
        self.of(&claim.request.lock).reclaim(claim).await
    }

    async fn has_receipt(&self, request: &Request) -> Result<bool> {
        self.of(&request.lock).has_receipt(request).await
    }

    async fn inspect(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.of(name).inspect(name).await
    }

    async fn inspect_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.of(name).inspect_holders(name).await
    }

    async fn inspect_possible_holders(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.of(name).inspect_possible_holders(name).await
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.of(name).write_fenced(name, token, value).await
    }

    async fn write_record(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.of(name).write_record(name, token, value).await
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        self.of(name).read_fenced(name).await
    }
}
