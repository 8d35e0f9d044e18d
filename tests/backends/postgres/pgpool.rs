//! Pgpool-II in front of a primary and a standby, configured to send every read to the standby.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use support::server::{ReservedPort, data_dir, signal};
use support::service::{find_daemon, unprivileged};
use support::time::eventually;

use crate::Result;

/// Stopped on drop.
pub struct Pgpool {
    child: Child,
    port: ReservedPort,
    _dir: tempfile::TempDir,
}

impl Pgpool {
    /// By default, Pgpool-II keeps a statement on the primary if it starts with a comment or calls
    /// a volatile function. Other poolers do not, so both exceptions are turned off.
    pub async fn start(primary_port: u16, standby_port: u16) -> Result<Self> {
        let (dir, port) = (data_dir(), ReservedPort::new());
        let settings = format!(
            "backend_clustering_mode = 'streaming_replication'
            listen_addresses = '127.0.0.1'
            port = {port}
            num_init_children = 4
            socket_dir = '{dir}'
            pcp_listen_addresses = ''
            pcp_socket_dir = '{dir}'
            wd_ipc_socket_dir = '{dir}'
            pid_file_name = '{dir}/pid'
            logdir = '{dir}'
            pool_passwd = ''
            sr_check_user = 'postgres'
            backend_hostname0 = '127.0.0.1'
            backend_port0 = {primary_port}
            backend_weight0 = 0
            backend_hostname1 = '127.0.0.1'
            backend_port1 = {standby_port}
            backend_weight1 = 1
            allow_sql_comments = on
            write_function_list = 'nextval,setval'\n",
            port = port.number,
            dir = dir.path().display(),
        );
        fs::write(dir.path().join("settings"), settings)?;
        fs::write(dir.path().join("empty"), "")?;
        let log_path = dir.path().join("log");
        let child = unprivileged(Command::new(find_daemon("pgpool")), dir.path())
            .args(["--dont-detach", "--config-file=settings"])
            .args(["--pcp-file=empty", "--hba-file=empty"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log_path)?)
            .spawn()?;
        let pgpool = Self {
            child,
            port,
            _dir: dir,
        };
        let log = || fs::read_to_string(&log_path).unwrap_or_default();
        let is_ready = || log().contains("successfully started");
        eventually("Pgpool-II", || is_ready() || log().contains("FATAL")).await;
        ensure!(is_ready(), "Pgpool-II did not start:\n{}", log());
        Ok(pgpool)
    }

    pub fn port(&self) -> u16 {
        self.port.number
    }
}

impl Drop for Pgpool {
    /// `KILL` would leave its child processes and shared memory behind.
    fn drop(&mut self) {
        signal(self.child.id(), "INT");
        let _ = self.child.wait();
    }
}
