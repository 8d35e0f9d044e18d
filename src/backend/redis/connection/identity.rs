//! What a client can see of a server's identity.

use crate::backend::redis::epoch::keeper::Identity;
use crate::backend::redis::lineage::Replication;
use crate::backend::redis::scripts::sha1;
use crate::url::Address;

/// Every call of the lock script carries the name, so it is no longer than it has to be.
const NAME_LENGTH: usize = 16;

/// `run_id` changes with each start of the process. A server that is demoted and promoted again keeps
/// it, but has another parent.
pub fn of(address: &Address, run_id: Option<&str>, replication: &Replication) -> Identity {
    let facts = format!(
        "{} {}",
        run_id.unwrap_or_default(),
        replication.parent_id().unwrap_or_default()
    );
    Identity {
        name: sha1(&facts)[..NAME_LENGTH].to_owned(),
        is_hidden: run_id.is_none(),
        has_restarted: false,
        is_local: is_this_machine(address) && run_id.is_some() && !replication.was_promoted(),
    }
}

pub fn is_this_machine(address: &Address) -> bool {
    match address {
        Address::Tcp(server) => ["localhost", "127.0.0.1", "::1"]
            .iter()
            .any(|it| server.host.eq_ignore_ascii_case(it)),
        Address::Unix(_) => true,
    }
}
