//! The persistent znodes of ZooKeeper. Its tokens come from zxids, which the loader has to restore.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use serde::Deserialize;
use support::service::Service;

use crate::checks::assert_opens_whole;
use crate::fixture::{FORMATS, Fixture};

#[derive(Deserialize)]
struct Tree {
    zxid: i64,
    /// Sorted, so a parent precedes its children.
    znodes: BTreeMap<String, String>,
}

/// Speaks the wire protocol, because ZooKeeper's shell cannot send a line break or a NUL.
struct Session(TcpStream);

impl Session {
    fn open(server: &Service) -> Result<Self> {
        let mut session = Self(TcpStream::connect(("127.0.0.1", server.port()))?);
        // The protocol version, the last zxid, the timeout in ms, the session ID and its password.
        session.exchange(&[&int(0), &[0; 8], &int(40_000), &[0; 8], &buffer(&[0; 16])])?;
        Ok(session)
    }

    fn exchange(&mut self, fields: &[&[u8]]) -> Result<Vec<u8>> {
        self.0.write_all(&buffer(&fields.concat()))?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut reply = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut reply)?;
        Ok(reply)
    }

    /// Creates a persistent znode that everyone may change, and returns its zxid.
    fn create(&mut self, path: &str, data: &str) -> Result<i64> {
        const CREATE: i32 = 1;
        const ALL_PERMISSIONS: i32 = 31;
        let (xid, flags) = (int(1), int(0));
        let acl = [
            int(1),
            int(ALL_PERMISSIONS),
            buffer(b"world"),
            buffer(b"anyone"),
        ]
        .concat();
        let (name, data) = (buffer(path.as_bytes()), buffer(data.as_bytes()));
        let reply = self.exchange(&[&xid, &int(CREATE), &name, &data, &acl, &flags])?;
        // The xid, the zxid and an error code.
        ensure!(reply[12..16] == [0; 4], "cannot create {path}: {reply:?}");
        Ok(i64::from_be_bytes(reply[4..12].try_into()?))
    }
}

fn int(number: i32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn buffer(bytes: &[u8]) -> Vec<u8> {
    [&int(bytes.len() as i32), bytes].concat()
}

fn load(fixture: &Fixture<Tree>, server: &Service) -> Result<()> {
    let mut session = Session::open(server)?;
    let mut zxid = 0;
    for (path, data) in &fixture.server.znodes {
        zxid = session.create(path, data)?;
    }
    while zxid < fixture.server.zxid {
        zxid = session.create(&format!("/padding-{zxid}"), "")?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn every_format_opens() -> Result<()> {
    for format in FORMATS {
        let (fixture, server) = (Fixture::read(format, "zookeeper")?, Service::zookeeper());
        load(&fixture, &server)?;
        assert_opens_whole(&server.url(), &fixture.client, 0).await?;
    }
    Ok(())
}
