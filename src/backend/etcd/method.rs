//! The gRPC methods that the client calls, and the lane in which each waits.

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
    pub const READ_HEADER: Self = Self::new("/etcdserverpb.KV/Range", Lane::Urgent);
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
