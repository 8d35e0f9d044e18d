//! Replicated Redis servers and the Sentinels that monitor them.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use super::resp::Connection;
use super::server::{Server, free_port, signal};
use super::time::eventually;

/// Starts a primary that syncs replicas immediately instead of after the default five seconds.
pub fn start_primary() -> Server {
    Server::start_with(&["--repl-diskless-sync-delay", "0"])
}

pub fn start_replica(primary: &Server) -> Server {
    let port = primary.port().to_string();
    Server::start_with(&[
        "--repl-diskless-sync-delay",
        "0",
        "--replicaof",
        "127.0.0.1",
        &port,
    ])
}

/// A Sentinel process. Killed on drop.
pub struct Sentinel {
    child: Child,
    port: u16,
    _dir: tempfile::TempDir,
}

impl Sentinel {
    /// Monitors `primary` (such as `127.0.0.1 6379`) under the name `main`. `settings` holds extra
    /// configuration lines, in which `PORT` is replaced by the Sentinel's port.
    pub fn start(primary: &str, settings: &str) -> Self {
        let dir = super::server::data_dir();
        let file = dir.path().join("sentinel.conf");
        for _ in 0..20 {
            let port = free_port();
            let lines = format!(
                "port {port}\nbind 127.0.0.1\n{}\nsentinel monitor main {primary} 2\n\
                 sentinel down-after-milliseconds main 1500\nsentinel failover-timeout main 2000\n",
                settings.replace("PORT", &port.to_string())
            );
            std::fs::write(&file, lines).expect("write sentinel.conf");
            let mut child = Command::new("redis-server")
                .arg(&file)
                .arg("--sentinel")
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .spawn()
                .expect("redis-server must be installed");
            let mut lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
            if lines.by_ref().map_while(Result::ok).any(|line| line.contains("+monitor")) {
                std::thread::spawn(move || lines.for_each(drop));
                return Self {
                    child,
                    port,
                    _dir: dir,
                };
            }
            let _ = child.wait();
        }
        panic!("Sentinel failed to start");
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    pub fn connection(&self) -> Connection {
        Connection::to(self.port)
    }

    /// Returns one field of `SENTINEL MASTER main`.
    fn primary_field(&self, field: &str) -> String {
        let fields = self.connection().ok(&["SENTINEL", "MASTER", "main"]).strings();
        fields.into_iter().skip_while(|word| word != field).nth(1).unwrap_or_default()
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A primary (initially `servers[0]`), its replicas and three Sentinels.
pub struct Group {
    pub servers: Vec<Server>,
    pub sentinels: Vec<Sentinel>,
}

impl Group {
    pub async fn start(replicas: usize) -> Self {
        let primary = start_primary();
        let replica_servers: Vec<_> = (0..replicas).map(|_| start_replica(&primary)).collect();
        let servers: Vec<_> = [primary].into_iter().chain(replica_servers).collect();
        let port = servers[0].port();
        Self::monitor(servers, port).await
    }

    /// Starts the Sentinels for a primary and its replicas. They reach the primary on `port`, which
    /// can be that of a proxy.
    pub async fn monitor(servers: Vec<Server>, port: u16) -> Self {
        let (to, replicas) = (format!("127.0.0.1 {port}"), servers.len() - 1);
        wait_for_replicas(&servers[0], replicas).await;
        let sentinels: Vec<_> = (0..3).map(|_| Sentinel::start(&to, "")).collect();
        for sentinel in &sentinels {
            // Speed up failure agreement, and keep a machine-wide pause from triggering 30 s of
            // TILT mode.
            let timings = [
                "SENTINEL",
                "DEBUG",
                "ASK-PERIOD",
                "100",
                "TILT-TRIGGER",
                "600000",
            ];
            // Redis 6 lacks this command, and keeps its default timings.
            sentinel.connection().call(&timings);
        }
        eventually("Sentinel discovery", || {
            sentinels.iter().all(|sentinel| {
                sentinel.primary_field("num-slaves") == replicas.to_string()
                    && sentinel.primary_field("num-other-sentinels") == "2"
            })
        })
        .await;
        Self { servers, sentinels }
    }

    /// `redis-sentinel://127.0.0.1:<port>,../main`
    pub fn url(&self) -> String {
        self.url_of(&self.sentinels)
    }

    pub fn url_of(&self, sentinels: &[Sentinel]) -> String {
        let addresses: Vec<_> = sentinels
            .iter()
            .map(|sentinel| format!("127.0.0.1:{}", sentinel.port()))
            .collect();
        format!("redis-sentinel://{}/main", addresses.join(","))
    }

    /// Waits until `replicas` replicas have acknowledged every write so far.
    pub async fn settle(&self, replicas: usize) {
        let primary = &self.servers[self.primary()];
        wait_for_replicas(primary, replicas).await;
        let mut primary = primary.connection();
        primary.ok(&["SET", "settled", ""]);
        assert_eq!(
            primary.ok(&["WAIT", &replicas.to_string(), "20000"]).int(),
            replicas as i64
        );
    }

    /// Returns whether all Sentinels agree on the primary.
    pub fn agrees(&self) -> bool {
        let mut ports = self.sentinels.iter().map(|sentinel| sentinel.primary_field("port"));
        let first = ports.next();
        ports.all(|port| Some(port) == first)
    }

    /// Returns the index of the primary according to the last Sentinel.
    pub fn primary(&self) -> usize {
        let port = self.sentinels[2].primary_field("port");
        self.servers
            .iter()
            .position(|server| server.port().to_string() == port)
            .expect("the primary belongs to the group")
    }
}

/// Waits until at least `replicas` replicas of `server` are online.
pub async fn wait_for_replicas(server: &Server, replicas: usize) {
    let mut server = server.connection();
    let mut online = || server.ok(&["INFO", "replication"]).text().matches("state=online").count();
    eventually("the replicas", || online() >= replicas).await;
}
