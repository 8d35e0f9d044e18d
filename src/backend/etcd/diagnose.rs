//! The checks of `lockwright doctor`.

use super::connection::Connection;
use super::error::{NO_SPACE_REMEDY, is_compacted};
use super::keys::Keys;
use super::proto::{
    Compare, KeyRange, MemberListResponse, RangeRequest, RequestOp, StatusResponse, TxnRequest,
};
use super::rpc::Method;
use crate::backend::ephemeral::check_version;
use crate::protocol::{Check, Result};

pub async fn run(connection: &Connection, keys: &Keys) -> Vec<Check> {
    // Some versions reserve these calls for the root user.
    let unknown = |what, error| Check::Warning(format!("cannot check etcd's {what}: {error}"));
    let mut checks = match connection.call(Method::STATUS, ()).await {
        Ok(StatusResponse { version, errors }) => {
            vec![check_version("etcd", &version, [3, 4]), alarms(&errors)]
        }
        Err(error) => vec![unknown("version and alarms", error)],
    };
    checks.push(
        members(connection)
            .await
            .unwrap_or_else(|error| unknown("members", error)),
    );
    checks.push(
        compaction(connection, keys)
            .await
            .unwrap_or_else(|error| unknown("compaction", error)),
    );
    checks.push(permissions(connection, keys).await);
    checks
}

fn alarms(errors: &[String]) -> Check {
    match errors.join(", ").trim() {
        "" => Check::Passed("etcd has no alarms".to_owned()),
        alarms if alarms.contains("NOSPACE") => Check::Failed(format!(
            "etcd has raised the NOSPACE alarm ({NO_SPACE_REMEDY})"
        )),
        alarms => Check::Failed(format!("etcd reports {alarms} (see the member's log)")),
    }
}

async fn members(connection: &Connection) -> Result<Check> {
    let list: MemberListResponse = connection.call(Method::MEMBER_LIST, ()).await?;
    Ok(
        match list
            .members
            .iter()
            .filter(|member| !member.is_learner)
            .count()
        {
            voters @ 3.. => Check::Passed(format!("the cluster has {voters} voting members")),
            voters => Check::Warning(format!(
                "a cluster of size {voters} tolerates no failure (run at least 3 voting members)"
            )),
        },
    )
}

/// The compaction settings cannot be read, so this tests whether the first revision still exists.
async fn compaction(connection: &Connection, keys: &Keys) -> Result<Check> {
    let oldest = RangeRequest {
        revision: 1,
        ..KeyRange::single(&keys.probe()).into()
    };
    match connection.range(oldest).await {
        Ok(_) => Ok(Check::Warning(
            "etcd has never been compacted, and lock history will fill its quota \
             (set --auto-compaction-retention, or wait for its first period to pass)"
                .to_owned(),
        )),
        Err(error) if is_compacted(&error) => Ok(Check::Passed(
            "etcd's history has been compacted".to_owned(),
        )),
        Err(error) => Err(error),
    }
}

/// etcd authorizes a transaction's operations even if its condition is false, as this one is.
async fn permissions(connection: &Connection, keys: &Keys) -> Check {
    let txn = TxnRequest {
        compare: vec![Compare::has_mod_revision(&keys.probe(), -1)],
        success: vec![
            RequestOp::range(keys.matching("*")),
            RequestOp::put(&keys.probe(), "", None),
        ],
        failure: Vec::new(),
    };
    match connection.txn(txn).await {
        Ok(_) => Check::Passed("the client may read and write its namespace".to_owned()),
        Err(error) => Check::Failed(format!("cannot read and write the namespace: {error}")),
    }
}
