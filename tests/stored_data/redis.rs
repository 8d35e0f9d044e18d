//! Redis, in its own key layout, in Redisson's, and as a Redlock quorum.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use lockwright::Client;
use serde::Deserialize;
use support::redlock::{aged_proxy, voting_order};
use support::server::Server;

use crate::checks::assert_opens_whole;
use crate::fixture::{FORMATS, Fixture};

/// A token counter expires within two minutes, which a stalled machine could exceed.
const EXTRA_TTL_MS: i64 = 3600 * 1000;

/// The keys of each server, in voting order.
type Servers = Vec<BTreeMap<String, Key>>;

#[derive(Deserialize)]
struct Key {
    ttl_ms: Option<i64>,
    #[serde(flatten)]
    value: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Value {
    Hash(BTreeMap<String, String>),
    String(String),
}

fn load(fixture: &Fixture<Servers>, index: usize, server: &Server) -> Result<()> {
    let mut redis = server.connection();
    for (key, Key { ttl_ms, value }) in &fixture.server[index] {
        let is_lock = key.starts_with("lockwright:{") && key.ends_with('}');
        match value {
            Value::String(text) => _ = redis.ok(&["SET", key, text]),
            Value::Hash(fields) => {
                for (field, text) in fields {
                    let text = if is_lock {
                        shifted(fixture, field, text)?
                    } else {
                        text.clone()
                    };
                    redis.ok(&["HSET", key, field, &text]);
                }
            }
        }
        if let Some(ttl_ms) = ttl_ms {
            redis.ok(&["PEXPIRE", key, &(ttl_ms + EXTRA_TTL_MS).to_string()]);
        }
    }
    Ok(())
}

/// Shifts a field of a lock's hash, which is its token counter or starts with an expiry.
fn shifted(fixture: &Fixture<Servers>, field: &str, text: &str) -> Result<String> {
    if field == "token" {
        return Ok((text.parse::<i64>()? + fixture.counter_shift()).to_string());
    }
    let (expiry, rest) = text.split_once(' ').context("a hold has no expiry")?;
    Ok(format!(
        "{} {rest}",
        expiry.parse::<i64>()? + fixture.age_ms
    ))
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_format_opens() -> Result<()> {
    for format in FORMATS {
        let (fixture, server) = (Fixture::read(format, "redis")?, Server::start());
        load(&fixture, 0, &server)?;
        assert_opens_whole(&server.url(), &fixture.client, fixture.counter_shift()).await?;
    }
    Ok(())
}

/// The counter of format 0 is not read, so its tokens rise by the clock.
#[tokio::test]
#[ignore = "needs Redis"]
async fn format_0_opens_in_the_namespace_lw() -> Result<()> {
    let (fixture, server) = (Fixture::read(0, "redis")?, Server::start());
    load(&fixture, 0, &server)?;
    let client = Client::connect(server.url()).await?;
    assert_eq!(client.fenced("stock").peek().await?, None);
    assert_opens_whole(
        &format!("{}?namespace=lw", server.url()),
        &fixture.client,
        0,
    )
    .await
}

/// This layout has no counter, so its tokens rise by the clock.
#[tokio::test]
#[ignore = "needs Redis"]
async fn every_format_opens_in_the_layout_of_redisson() -> Result<()> {
    for format in FORMATS {
        let (fixture, server) = (Fixture::read(format, "redisson")?, Server::start());
        load(&fixture, 0, &server)?;
        let url = format!("redisson://127.0.0.1:{}", server.port());
        assert_opens_whole(&url, &fixture.client, 0).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_format_opens_on_redlock() -> Result<()> {
    for format in FORMATS {
        let fixture = Fixture::read(format, "redlock")?;
        let mut servers = [(); 3].map(|()| Server::start()).map(|it| (aged_proxy(&it), it));
        servers.sort_by_key(|(proxy, _)| voting_order(proxy));
        for (index, (_, server)) in servers.iter().enumerate() {
            load(&fixture, index, server)?;
        }
        let hosts = servers.each_ref().map(|(proxy, _)| format!("127.0.0.1:{}", proxy.port()));
        let url = format!("redlock://{}", hosts.join(","));
        assert_opens_whole(&url, &fixture.client, fixture.counter_shift()).await?;
    }
    Ok(())
}
