//! The keys of etcd. Its tokens come from revisions, so no key may precede its original revision.

use std::collections::hash_map::{Entry, HashMap};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;
use support::service::Service;

use crate::checks::assert_opens_whole;
use crate::fixture::{FORMATS, Fixture};

#[derive(Deserialize)]
struct Store {
    revision: i64,
    /// In the order of their creation.
    keys: Vec<Key>,
}

#[derive(Deserialize)]
struct Key {
    key: String,
    value: String,
    create_revision: i64,
    lease: Option<i64>,
    ttl_s: Option<i64>,
}

struct Loader<'a> {
    server: &'a Service,
    revision: i64,
}

impl Loader<'_> {
    /// `input` is for a value, because an argument cannot contain NUL.
    fn etcdctl(&self, arguments: &[&str], input: &str) -> Result<Value> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, input)?;
        let output = Command::new("etcdctl")
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints=127.0.0.1:{}", self.server.port()))
            .args([
                "--write-out=json",
                "--dial-timeout=1m",
                "--command-timeout=1m",
            ])
            .args(arguments)
            .stdin(file.reopen()?)
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    fn put(&mut self, key: &str, value: &str, lease: i64) -> Result<()> {
        let lease = format!("--lease={lease:x}");
        // etcdctl takes an empty input for a missing value.
        let arguments = ["put", &lease, key, ""];
        let reply = self.etcdctl(&arguments[..if value.is_empty() { 4 } else { 3 }], value)?;
        self.revision = reply["header"]["revision"].as_i64().context("no revision")?;
        Ok(())
    }

    fn advance_to(&mut self, revision: i64) -> Result<()> {
        while self.revision < revision {
            self.put("padding", "", 0)?;
        }
        Ok(())
    }
}

fn load(fixture: &Fixture<Store>, server: &Service) -> Result<()> {
    let mut loader = Loader {
        server,
        revision: 1,
    };
    let mut leases = HashMap::from([(None, 0)]);
    for key in &fixture.server.keys {
        if let Entry::Vacant(lease) = leases.entry(key.lease) {
            let ttl = key.ttl_s.context("a lease has no TTL")?.to_string();
            let reply = loader.etcdctl(&["lease", "grant", &ttl], "")?;
            lease.insert(reply["ID"].as_i64().context("no lease")?);
        }
        let mut value = key.value.clone();
        if key.key.ends_with(":until") {
            let (end, term) = key.value.split_once(' ').context("no Raft term")?;
            value = format!("{} {term}", end.parse::<i64>()? + fixture.age_ms);
        }
        loader.advance_to(key.create_revision - 1)?;
        loader.put(&key.key, &value, leases[&key.lease])?;
    }
    loader.advance_to(fixture.server.revision)
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn every_format_opens() -> Result<()> {
    for format in FORMATS {
        let (fixture, server) = (Fixture::read(format, "etcd")?, Service::etcd());
        load(&fixture, &server)?;
        assert_opens_whole(&server.url(), &fixture.client, 0).await?;
    }
    Ok(())
}
