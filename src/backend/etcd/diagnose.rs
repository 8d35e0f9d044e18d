//! The checks of `lockwright doctor`.

use super::connection::Connection;
use super::error::NO_SPACE_REMEDY;
use super::keys::Keys;
use super::method::Method;
use super::proto::{
    Compare, KeyRange, MemberListResponse, RangeRequest, RequestOp, StatusResponse, TxnRequest,
};
use crate::backend::ephemeral::check_version;
use crate::protocol::{Cause, Check, Result, Selection};

/// The releases that fixed stale results of linearizable reads. Later series never had the fault.
const STALE_READ_FIXES: [[u32; 3]; 3] = [[3, 4, 42], [3, 5, 28], [3, 6, 9]];

pub async fn run(connection: &Connection, keys: &Keys) -> Vec<Check> {
    // Some versions reserve these calls for the root user.
    let unknown = |what, error| Check::Warning(format!("cannot check etcd's {what}: {error}"));
    let mut checks = match connection.call(Method::STATUS, ()).await {
        Ok(StatusResponse { version, errors }) => {
            let mut checks = vec![check_version("etcd", &version, [3, 4])];
            checks.extend(stale_reads(&version));
            checks.push(alarms(&errors));
            checks
        }
        Err(error) => vec![unknown("version and alarms", error)],
    };
    checks.push(members(connection).await.unwrap_or_else(|error| unknown("members", error)));
    checks.push(
        compaction(connection, keys)
            .await
            .unwrap_or_else(|error| unknown("compaction", error)),
    );
    checks.push(permissions(connection, keys).await);
    checks
}

fn stale_reads(version: &str) -> Option<Check> {
    let numbers: Vec<u32> =
        version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect();
    let [major, minor, patch] = STALE_READ_FIXES
        .into_iter()
        .find(|fix| numbers.starts_with(&fix[..2]) && numbers[..] < fix[..])?;
    Some(Check::Warning(format!(
        "etcd {version} can return stale reads after a member is paused, which can confirm a lost \
         lock (upgrade to {major}.{minor}.{patch} or later)"
    )))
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
        match list.members.iter().filter(|member| !member.is_learner).count() {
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
        ..KeyRange::single(&keys.header_key()).into()
    };
    match connection.range(oldest).await {
        Ok(_) => Ok(Check::Warning(
            "etcd has never been compacted, and lock history will fill its quota \
             (set --auto-compaction-retention, or wait for its first period to pass)"
                .to_owned(),
        )),
        Err(error) if *error.cause() == Cause::Compacted => Ok(Check::Passed(
            "etcd's history has been compacted".to_owned(),
        )),
        Err(error) => Err(error),
    }
}

/// etcd authorizes a transaction's operations even if its condition is false, as this one is.
async fn permissions(connection: &Connection, keys: &Keys) -> Check {
    let txn = TxnRequest {
        compare: vec![Compare::has_mod_revision(&keys.header_key(), -1)],
        success: vec![
            RequestOp::range(keys.matching(&Selection::matching("*"))),
            RequestOp::put(&keys.header_key(), "", None),
        ],
        failure: Vec::new(),
    };
    match connection.txn(txn).await {
        Ok(_) => Check::Passed("the client may read and write its namespace".to_owned()),
        Err(error) => Check::Failed(format!("cannot read and write the namespace: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_below_the_fix_of_each_series() {
        for (version, fix) in [
            ("3.4.41", "3.4.42"),
            ("3.5.9", "3.5.28"),
            ("3.5.27", "3.5.28"),
            ("3.6.0-rc.1", "3.6.9"),
            ("3.6.8", "3.6.9"),
        ] {
            let check = stale_reads(version);
            assert!(
                matches!(&check, Some(Check::Warning(text)) if text.contains(fix)),
                "{version}: {check:?}"
            );
        }
        for version in ["3.4.42", "3.5.28", "3.6.9", "3.6.10", "3.7.0", "4.0.0"] {
            assert_eq!(stale_reads(version), None);
        }
    }
}
