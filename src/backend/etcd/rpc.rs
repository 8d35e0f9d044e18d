//! The requests of etcd's API, as typed methods of a connection.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::connection::Connection;
use super::method::Method;
use super::proto::{
    DeleteRangeResponse, KeyRange, KeyValue, LeaseGrantRequest, LeaseRequest, LeaseResponse,
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use crate::protocol::Result;

/// Half of the default `--max-txn-ops`.
const READS_PER_TXN: usize = 64;

impl Connection {
    pub async fn range(&self, request: impl Into<RangeRequest>) -> Result<RangeResponse> {
        self.call(Method::RANGE, request.into()).await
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
            let txn = TxnRequest {
                success: keys.iter().map(read).collect(),
                ..TxnRequest::default()
            };
            self.call::<TxnResponse>(Method::READ_TXN, txn)
        });
        Ok(try_join_all(txns)
            .await?
            .into_iter()
            .flat_map(|txn| txn.responses)
            .flat_map(|op| op.response_range.unwrap_or_default().kvs)
            .collect())
    }

    pub async fn put(&self, put: PutRequest) -> Result<()> {
        self.call(Method::PUT, put).await
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: &str) -> Result<bool> {
        let response: DeleteRangeResponse =
            self.call(Method::DELETE, KeyRange::single(key)).await?;
        Ok(response.deleted > 0)
    }

    pub async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse> {
        self.call(Method::TXN, txn).await
    }

    /// Creates a lease that lasts at least `ttl`.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseResponse> {
        let ttl = (ttl.as_secs_f64().ceil() as i64).max(1);
        self.call(Method::LEASE_GRANT, LeaseGrantRequest { ttl }).await
    }

    /// Renews a lease and returns the Raft term of the renewal, or `None` if it has expired.
    ///
    /// A leader renews leases without a quorum, so a deposed one acknowledges renewals that its
    /// successor never sees. A linearizable read in the same Raft term rules that out, and any later
    /// leader restarts every lease.
    pub async fn keep_lease_alive(&self, id: i64) -> Result<Option<u64>> {
        loop {
            let request = LeaseRequest { id, keys: false };
            let lease: LeaseResponse = self.call(Method::KEEP_ALIVE, request).await?;
            let raft_term = self.read_header().await?.raft_term;
            if lease.header.unwrap_or_default().raft_term == raft_term {
                return Ok((lease.ttl > 0).then_some(raft_term));
            }
        }
    }

    pub async fn lease_ttl(&self, id: i64) -> Result<Duration> {
        let request = LeaseRequest { id, keys: false };
        let lease: LeaseResponse = self.call(Method::LEASE_TTL, request).await?;
        Ok(Duration::from_secs(lease.ttl.max(0) as u64))
    }

    pub async fn lease_has_keys(&self, id: i64) -> Result<bool> {
        let request = LeaseRequest { id, keys: true };
        let lease: LeaseResponse = self.call(Method::LEASE_KEYS, request).await?;
        Ok(!lease.keys.is_empty())
    }
}
