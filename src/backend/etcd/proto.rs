//! The subset of etcd's v3 API that locks need, declared here so that builds need no `protoc`.
//!
//! Field names and tags follow etcd's `rpc.proto` and `kv.proto`. Unused fields are omitted, and
//! messages whose remaining fields are the same share a type.

use prost::Message;

const NO_LEASE: i64 = 0;
const COMPARE_RESULT_LESS: i32 = 2;
const COMPARE_TARGET_CREATE: i32 = 1;
const COMPARE_TARGET_MOD: i32 = 2;
const COMPARE_TARGET_LEASE: i32 = 4;

/// `DeleteRangeRequest` and `WatchCreateRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct KeyRange {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Exclusive. If empty, the range is `key` alone.
    #[prost(bytes = "vec", tag = "2")]
    pub range_end: Vec<u8>,
}

impl KeyRange {
    pub fn single(key: &str) -> Self {
        Self {
            key: key.into(),
            range_end: Vec::new(),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub range_end: Vec<u8>,
    /// Defaults to the latest revision.
    #[prost(int64, tag = "4")]
    pub revision: i64,
    #[prost(int32, tag = "6")]
    pub sort_target: i32,
    #[prost(bool, tag = "8")]
    pub keys_only: bool,
}

impl RangeRequest {
    /// Lists keys with their leases, but without their values.
    ///
    /// etcd 3.7 answers a `keys_only` range from its index, which has no leases, unless the range
    /// is sorted by value.
    pub fn without_values(range: KeyRange) -> Self {
        const SORT_BY_VALUE: i32 = 4;
        Self {
            sort_target: SORT_BY_VALUE,
            keys_only: true,
            ..range.into()
        }
    }
}

impl From<KeyRange> for RangeRequest {
    fn from(KeyRange { key, range_end }: KeyRange) -> Self {
        Self {
            key,
            range_end,
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct ResponseHeader {
    #[prost(int64, tag = "3")]
    pub revision: i64,
    #[prost(uint64, tag = "4")]
    pub raft_term: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
    #[prost(int64, tag = "6")]
    lease: i64,
}

impl KeyValue {
    pub fn lease_id(&self) -> Option<i64> {
        (self.lease != NO_LEASE).then_some(self.lease)
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub lease: i64,
    /// Keeps the current value. The request fails if the key does not exist.
    #[prost(bool, tag = "5")]
    pub ignore_value: bool,
    /// Keeps the current lease.
    #[prost(bool, tag = "6")]
    pub ignore_lease: bool,
}

/// The condition of a transaction. `result` defaults to `EQUAL`. Only the field that `target`
/// selects is set.
#[derive(Clone, PartialEq, Message)]
pub struct Compare {
    #[prost(int32, tag = "1")]
    result: i32,
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, tag = "5")]
    create_revision: i64,
    #[prost(int64, tag = "6")]
    mod_revision: i64,
    #[prost(int64, tag = "8")]
    lease: i64,
    #[prost(bytes = "vec", tag = "64")]
    range_end: Vec<u8>,
}

impl Compare {
    pub fn has_mod_revision(key: &str, mod_revision: i64) -> Self {
        Self {
            target: COMPARE_TARGET_MOD,
            key: key.into(),
            mod_revision,
            ..Self::default()
        }
    }

    pub fn has_lease(key: &str, lease: i64) -> Self {
        Self {
            target: COMPARE_TARGET_LEASE,
            key: key.into(),
            lease,
            ..Self::default()
        }
    }

    pub fn has_no_key_created_after(KeyRange { key, range_end }: KeyRange, revision: i64) -> Self {
        Self {
            result: COMPARE_RESULT_LESS,
            target: COMPARE_TARGET_CREATE,
            key,
            create_revision: revision + 1,
            range_end,
            ..Self::default()
        }
    }

    pub fn is_absent(key: &str) -> Self {
        Self::has_mod_revision(key, 0)
    }
}

/// One step of a transaction. Exactly one field is set.
#[derive(Clone, PartialEq, Message)]
pub struct RequestOp {
    #[prost(message, optional, tag = "1")]
    request_range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    request_put: Option<PutRequest>,
    #[prost(message, optional, tag = "3")]
    request_delete_range: Option<KeyRange>,
}

impl RequestOp {
    pub fn range(range: impl Into<RangeRequest>) -> Self {
        Self {
            request_range: Some(range.into()),
            ..Self::default()
        }
    }

    pub fn put(key: &str, value: impl Into<Vec<u8>>, lease: Option<i64>) -> Self {
        let put = PutRequest {
            key: key.into(),
            value: value.into(),
            lease: lease.unwrap_or(NO_LEASE),
            ..PutRequest::default()
        };
        Self {
            request_put: Some(put),
            ..Self::default()
        }
    }

    pub fn delete(key: &str) -> Self {
        Self {
            request_delete_range: Some(KeyRange::single(key)),
            ..Self::default()
        }
    }

    /// Binds an existing key to another lease.
    pub fn set_lease(key: &str, lease: i64) -> Self {
        let put = PutRequest {
            key: key.into(),
            lease,
            ignore_value: true,
            ..PutRequest::default()
        };
        Self {
            request_put: Some(put),
            ..Self::default()
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub failure: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub response_range: Option<RangeResponse>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeleteRangeResponse {
    #[prost(int64, tag = "2")]
    pub deleted: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct LeaseGrantRequest {
    /// In seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
}

/// `LeaseKeepAliveRequest` and `LeaseTimeToLiveRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Makes `LeaseTimeToLive` list the lease's keys.
    #[prost(bool, tag = "2")]
    pub keys: bool,
}

/// `LeaseGrantResponse`, `LeaseKeepAliveResponse` and `LeaseTimeToLiveResponse`.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    pub id: i64,
    /// The remaining seconds. Not positive if the lease has expired.
    #[prost(int64, tag = "3")]
    pub ttl: i64,
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub keys: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub create_request: Option<KeyRange>,
}

/// Any response causes the queue to be read again, so its events are not needed.
#[derive(Clone, PartialEq, Message)]
pub struct WatchResponse {
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
}

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub password: String,
}

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub token: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct StatusResponse {
    #[prost(string, tag = "2")]
    pub version: String,
    /// Includes the active alarms.
    #[prost(string, repeated, tag = "8")]
    pub errors: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberListResponse {
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Member {
    #[prost(bool, tag = "5")]
    pub is_learner: bool,
}
