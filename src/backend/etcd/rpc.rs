//! The methods of etcd's API.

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

/// A request waits only for others in its lane. See `window.rs`.
#[derive(Clone, Copy)]
pub enum Lane {
    /// Keeps the session alive, and never waits.
    Urgent,
    Read,
    Write,
    Watch,
}

#[derive(Clone, Copy)]
pub struct Method {
    pub path: &'static str,
    pub lane: Lane,
}

impl Method {
    pub const RANGE: Self = Self::new("/etcdserverpb.KV/Range", Lane::Read);
    pub const PROBE: Self = Self::new("/etcdserverpb.KV/Range", Lane::Urgent);
    pub const PUT: Self = Self::new("/etcdserverpb.KV/Put", Lane::Write);
    pub const DELETE: Self = Self::new("/etcdserverpb.KV/DeleteRange", Lane::Write);
    pub const TXN: Self = Self::new("/etcdserverpb.KV/Txn", Lane::Write);
    pub const READ_TXN: Self = Self::new("/etcdserverpb.KV/Txn", Lane::Read);
    pub const LEASE_GRANT: Self = Self::new("/etcdserverpb.Lease/LeaseGrant", Lane::Urgent);
    pub const KEEP_ALIVE: Self = Self::new("/etcdserverpb.Lease/LeaseKeepAlive", Lane::Urgent);
    pub const LEASE_TTL: Self = Self::new("/etcdserverpb.Lease/LeaseTimeToLive", Lane::Read);
    pub const LEASE_KEYS: Self = Self::new("/etcdserverpb.Lease/LeaseTimeToLive", Lane::Urgent);
    pub const WATCH: Self = Self::new("/etcdserverpb.Watch/Watch", Lane::Watch);
    pub const AUTHENTICATE: Self = Self::new("/etcdserverpb.Auth/Authenticate", Lane::Urgent);
    pub const STATUS: Self = Self::new("/etcdserverpb.Maintenance/Status", Lane::Read);
    pub const MEMBER_LIST: Self = Self::new("/etcdserverpb.Cluster/MemberList", Lane::Read);

    const fn new(path: &'static str, lane: Lane) -> Self {
        Self { path, lane }
    }
}

impl Connection {
    pub async fn range(&self, request: impl Into<RangeRequest>) -> Result<RangeResponse> {
        self.call(Method::RANGE, request.into()).await
    }

    /// Makes a linearizable read, which shows that the member has a quorum.
    pub async fn probe(&self) -> Result<ResponseHeader> {
        let request = RangeRequest::from(KeyRange::single(&self.settings.probe_key));
        let response: RangeResponse = self.call(Method::PROBE, request).await?;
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
        self.call(Method::LEASE_GRANT, LeaseGrantRequest { ttl })
            .await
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
            let raft_term = self.probe().await?.raft_term;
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
