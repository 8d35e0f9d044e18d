//! Fenced values, on a service whose nodes can be written if they are unchanged.
//!
//! A value's node has no form for a token without a value. So until the first write, the token of a read
//! is in a second node, the value's *floor*. The first write requires that the floor is unchanged, and
//! deletes it in the same transaction.

use super::coordinator::{Coordinator, FencedValue, ValueNode};
use crate::protocol::{FencedRead, FencedWrite, Result};

pub async fn write(
    service: &dyn Coordinator,
    name: &str,
    token: i64,
    value: &str,
) -> Result<FencedWrite> {
    loop {
        let stored = service.read_value(name, ValueNode::Value).await?;
        if stored.rejects(token) {
            return Ok(FencedWrite::Stale);
        }
        let data = FencedValue::encode(token, value);
        let is_written = if stored.content.is_some() {
            service.compare_and_set(name, ValueNode::Value, stored.version, data).await?
        } else {
            let floor = service.read_value(name, ValueNode::Floor).await?;
            if floor.rejects(token) {
                return Ok(FencedWrite::Stale);
            }
            service.replace_floor(name, &floor, stored.version, data).await?
        };
        if is_written {
            return Ok(FencedWrite::Written);
        }
    }
}

pub async fn fence_and_read(
    service: &dyn Coordinator,
    name: &str,
    token: i64,
) -> Result<FencedRead> {
    let mut has_raised_floor = false;
    loop {
        let stored = service.read_value(name, ValueNode::Value).await?;
        if stored.rejects(token) {
            return Ok(FencedRead::Stale);
        }
        match stored.content {
            Some(current) => {
                let data = FencedValue::encode(token, &current.value);
                if current.token == token
                    || service.compare_and_set(name, ValueNode::Value, stored.version, data).await?
                {
                    return Ok(FencedRead::Current(Some(current.value)));
                }
            }
            None if has_raised_floor => return Ok(FencedRead::Current(None)),
            // The first write can arrive before the floor is raised, so the value is read again.
            None => {
                let floor = service.read_value(name, ValueNode::Floor).await?;
                if floor.rejects(token) {
                    return Ok(FencedRead::Stale);
                }
                let data = FencedValue::encode(token, "");
                has_raised_floor =
                    service.compare_and_set(name, ValueNode::Floor, floor.version, data).await?;
            }
        }
    }
}
