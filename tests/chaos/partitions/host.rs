//! A simulated machine: a user ID with a loopback address of its own.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use support::server::signal;
use support::time::with_timeout_after;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::{MILLI, WORKERS};

const MAX_SERVERS: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Host(u8);

impl Host {
    pub const fn server(index: usize) -> Self {
        Self(11 + index as u8)
    }

    pub const fn worker(index: usize) -> Self {
        Self(21 + index as u8)
    }

    pub fn all() -> impl Iterator<Item = Self> {
        (0..MAX_SERVERS).map(Self::server).chain((0..WORKERS).map(Self::worker))
    }

    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 0, self.0)
    }

    pub fn uid(self) -> u32 {
        61_000 + u32::from(self.0)
    }

    /// Runs a server in `dir`, which becomes this host's. `kill_signal` must end all its processes.
    pub fn spawn(self, mut command: Command, dir: TempDir, kill_signal: &'static str) -> Process {
        let mut chown = Command::new("chown");
        chown.arg("-R").arg(self.uid().to_string()).arg(dir.path());
        assert!(chown.status().expect("chown runs").success());
        let log = File::create(dir.path().join("output.log")).expect("create the log");
        command
            .uid(self.uid())
            .gid(self.uid())
            .current_dir(dir.path())
            .stdin(Stdio::null());
        command.stdout(log.try_clone().expect("share the log")).stderr(log);
        Process {
            child: command.spawn().expect("the server must be installed"),
            dir,
            kill_signal,
        }
    }
}

/// Returns the host list of a URL.
pub fn host_list(hosts: &[Host], port: u16) -> String {
    let addresses: Vec<_> = hosts.iter().map(|it| format!("{}:{port}", it.address())).collect();
    addresses.join(",")
}

/// Waits for servers. Polls slowly, because many deployments run side by side.
pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    // Enough for several failed elections.
    const FAILOVER: Duration = Duration::from_secs(100);
    with_timeout_after(what, FAILOVER, async {
        while !condition().await {
            sleep(100 * MILLI).await;
        }
    })
    .await;
}

/// A server process. Killed on drop.
pub struct Process {
    child: Child,
    dir: TempDir,
    kill_signal: &'static str,
}

impl Drop for Process {
    fn drop(&mut self) {
        signal(self.child.id(), self.kill_signal);
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("output.log"));
            let lines: Vec<_> = log.iter().flat_map(|log| log.lines()).collect();
            let last = &lines[lines.len().saturating_sub(20)..];
            eprintln!("the end of a server's log:\n{}", last.join("\n"));
        }
    }
}
