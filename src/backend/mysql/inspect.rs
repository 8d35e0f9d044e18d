//! Lists holders and waiters, for several selections in one query.

use super::connection::Connection;
use super::jobs::{Inspection, Listed};
use super::keys::{Keys, literal};
use crate::protocol::{LockInfo, Result, Selection, codec};

const NOW: &str = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))";

/// Replies to every inspection, and returns the query's error, if any.
pub async fn run(
    connection: &mut Connection,
    keys: &Keys,
    inspections: Vec<Inspection>,
) -> Result<()> {
    let result = read_locks(connection, keys, &inspections).await;
    for Inspection {
        selection, reply, ..
    } in inspections
    {
        let _ = reply.send(match &result {
            Ok(locks) => {
                Ok(locks.iter().filter(|lock| selection.includes(&lock.name)).cloned().collect())
            }
            Err(error) => Err(error.clone()),
        });
    }
    result.map(drop)
}

fn any_of<'a>(keys: &Keys, inspections: impl Iterator<Item = &'a Inspection>) -> String {
    let conditions = inspections.map(|inspection| key_condition(keys, &inspection.selection));
    conditions
        .reduce(|left, right| left + " OR " + &right)
        .unwrap_or("FALSE".to_owned())
}

/// Returns an index range that contains every selected key.
fn key_condition(keys: &Keys, selection: &Selection) -> String {
    let prefix = keys.qualify(selection.prefix());
    match selection {
        Selection::Name(_) => format!("lock_name = {}", literal(prefix)),
        Selection::Pattern(_) => {
            // The byte 0xff does not occur in UTF-8.
            let end = [prefix.as_bytes(), &[0xff]].concat();
            format!("lock_name BETWEEN {} AND {}", literal(prefix), literal(end))
        }
    }
}

async fn read_locks(
    connection: &mut Connection,
    keys: &Keys,
    inspections: &[Inspection],
) -> Result<Vec<LockInfo>> {
    let holds = any_of(keys, inspections.iter());
    let waiters = any_of(
        keys,
        inspections.iter().filter(|it| it.listed == Listed::All),
    );
    let sql = format!(
        "SELECT lock_name, acquired_at, CONCAT_WS(' ', 'holds', ticket, permits, permit_limit,
            acquired_at DIV 1000, (expires_at - {NOW}) DIV 1000, owner)
        FROM lockwright_holds WHERE ({holds}) AND expires_at > {NOW}
        UNION ALL
        SELECT lock_name, queue_order, CONCAT_WS(' ', 'waits', ticket, permits, permit_limit, owner)
        FROM lockwright_waiters WHERE {waiters}"
    );
    let mut rows: Vec<(String, i64, String)> = connection.read(&sql).await?;
    // Sorted here, because a large owner can exceed the server's sort buffer.
    rows.sort_unstable();

    let mut lines = Vec::new();
    let mut current_key = String::new();
    for (key, _, line) in rows {
        if key != current_key {
            lines.push(format!("lock {key}"));
            current_key = key;
        }
        lines.push(line);
    }
    Ok(codec::decode_locks(&lines, |key| keys.lock_name(key).map(str::to_owned)).collect())
}
