//! ZooKeeper servers that start from a prepared data directory.

use std::fs;
use std::io::{Write, read_to_string};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use support::server::{free_port, signal, until_ready};
use tempfile::TempDir;

use crate::Result;

/// A server process. Killed on drop.
pub struct Server {
    pub port: u16,
    child: Child,
    _dir: TempDir,
}

impl Server {
    pub fn standalone() -> Result<Self> {
        Self::start(data_dir()?, "", &[])
    }

    pub fn with_jute_maxbuffer(bytes: usize) -> Result<Self> {
        Self::start(data_dir()?, "", &[&format!("-Djute.maxbuffer={bytes}")])
    }

    /// Starts a server on which the znodes `/a` and `/b` have one sequence number left.
    pub fn near_sequence_overflow() -> Result<Self> {
        let dir = data_dir()?;
        let source = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/backends/zookeeper/SeedSnapshot.java"
        );
        let output = java(dir.path()).arg(source).output()?;
        ensure!(output.status.success(), "{output:?}");
        Self::start(dir, "", &[])
    }

    /// Starts three empty members. Their leader stays in office for 100 s without a quorum.
    pub fn ensemble(accepted_epoch: i64) -> Result<Vec<Self>> {
        let peer = |id| format!("server.{id}=127.0.0.1:{}:{}\n", free_port(), free_port());
        let peers = [1, 2, 3].map(peer).concat();
        let start = &|id: u8| {
            let dir = data_dir()?;
            fs::write(dir.path().join("myid"), id.to_string())?;
            fs::create_dir(dir.path().join("version-2"))?;
            fs::write(
                dir.path().join("version-2/acceptedEpoch"),
                accepted_epoch.to_string(),
            )?;
            Self::start(dir, &peers, &[])
        };
        // No member becomes ready without a quorum.
        std::thread::scope(|scope| {
            [1, 2, 3]
                .map(|id| scope.spawn(move || start(id)))
                .into_iter()
                .map(|member| member.join().expect("start a member"))
                .collect()
        })
    }

    fn start(dir: TempDir, peers: &str, jvm_options: &[&str]) -> Result<Self> {
        let port = free_port();
        let data = dir.path().display();
        let settings = format!(
            "dataDir={data}\nclientPortAddress=127.0.0.1\nclientPort={port}\ntickTime=500\n\
             initLimit=40\nsyncLimit=200\nmaxSessionTimeout=7200000\nadmin.enableServer=false\n\
             4lw.commands.whitelist=srvr,cons\n{peers}"
        );
        fs::write(dir.path().join("settings"), settings)?;
        let mut child = java(dir.path())
            .args(jvm_options)
            .args([
                "org.apache.zookeeper.server.quorum.QuorumPeerMain",
                "settings",
            ])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let log = child.stderr.take().context("stderr is piped")?;
        let child = until_ready(child, log).context("ZooKeeper failed to start")?;
        Ok(Self {
            port,
            child,
            _dir: dir,
        })
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn url(&self) -> String {
        format!("zookeeper://{}", self.address())
    }

    pub fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    /// Runs a four-letter admin command.
    pub fn command(&self, name: &str) -> Result<String> {
        let mut stream = TcpStream::connect(self.address())?;
        stream.write_all(name.as_bytes())?;
        Ok(read_to_string(stream)?)
    }

    pub fn is_leader(&self) -> bool {
        self.command("srvr").is_ok_and(|status| status.contains("Mode: leader"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Prefers tmpfs, because ZooKeeper syncs to disk on every write.
fn data_dir() -> Result<TempDir> {
    Ok(support::server::data_dir())
}

fn java(dir: &Path) -> Command {
    let class_path = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar";
    let mut command = Command::new("java");
    command
        .current_dir(dir)
        .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", class_path]);
    command
}
