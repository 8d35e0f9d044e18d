//! The key-value and lease methods of etcd's API.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::connection::Connection;
use super::proto::{
    DeleteRangeResponse, KeyRange, KeyValue, LeaseGrantRequest, LeaseRequest, LeaseResponse,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::protocol::Result;

/// Half of the default `--max-txn-ops`.
const READS_PER_TXN: usize = 64;

impl Connection {
    pub async fn range(&self, request: impl Into<RangeRequest>) -> Result<RangeResponse> {
        self.call("/etcdserverpb.KV/Range", request.into()).await
    }

    /// Makes a linearizable read, which shows that the member has a quorum.
    pub async fn probe(&self) -> Result<ResponseHeader> {
        let response = self
            .range(KeyRange::single(&self.settings.probe_key))
            .await?;
        Ok(response.header.unwrap_or_default())
    }

    /// Returns those of `keys` that existed at `revision`.
    pub async fn get_all(&self, keys: Vec<Vec<u8>>, revision: i64) -> Result<Vec<KeyValue>> {
        let read = |key: &Vec<u8>| {
            RequestOp::range(RangeRequest {
                key: key.clone(),
                revision,
                ..RangeRequest::default()
            })
        };
        let txns = keys.chunks(READS_PER_TXN).map(|keys| {
            self.txn(TxnRequest {
                success: keys.iter().map(read).collect(),
                ..TxnRequest::default()
            })
        });
        Ok(try_join_all(txns)
            .await?
            .into_iter()
            .flat_map(|txn| txn.responses)
            .flat_map(|op| op.response_range.unwrap_or_default().kvs)
            .collect())
    }

    pub async fn put(&self, put: PutRequest) -> Result<()> {
        self.call("/etcdserverpb.KV/Put", put).await
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: &str) -> Result<bool> {
        let method = "/etcdserverpb.KV/DeleteRange";
        let response: DeleteRangeResponse = self.call(method, KeyRange::single(key)).await?;
        Ok(response.deleted > 0)
    }

    pub async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse> {
        self.call("/etcdserverpb.KV/Txn", txn).await
    }

    /// Creates a lease that lasts at least `ttl`.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseResponse> {
        let ttl = (ttl.as_secs_f64().ceil() as i64).max(1);
        self.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl })
            .await
    }

    /// Renews a lease, or returns `false` if it has expired.
    ///
    /// A leader renews leases without a quorum, so a deposed one acknowledges renewals that its
    /// successor never sees. A linearizable read in the same Raft term rules that out, and any later
    /// leader restarts every lease.
    pub async fn keep_lease_alive(&self, id: i64) -> Result<bool> {
        let method = "/etcdserverpb.Lease/LeaseKeepAlive";
        loop {
            let lease: LeaseResponse = self.call(method, LeaseRequest { id }).await?;
            if lease.header.unwrap_or_default().raft_term == self.probe().await?.raft_term {
                return Ok(lease.ttl > 0);
            }
        }
    }

    pub async fn lease_ttl(&self, id: i64) -> Result<Duration> {
        let method = "/etcdserverpb.Lease/LeaseTimeToLive";
        let lease: LeaseResponse = self.call(method, LeaseRequest { id }).await?;
        Ok(Duration::from_secs(lease.ttl.max(0) as u64))
    }
}
