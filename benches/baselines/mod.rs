//! The established lock implementations that the `services` benchmark compares with.
//!
//! A Java baseline keeps one JVM for all rounds, so that it stays warm.

use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::sync::Mutex;
use tokio_postgres::NoTls;

use crate::measure::throughput;
use crate::support::mysql::Admin;
use crate::support::service::Service;
use crate::support::worker::Worker;
use crate::{ROUND, Result, Workload};

const GO_PROGRAM: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/etcd-mutex");

pub enum Baseline {
    AdvisoryLocks,
    GetLock,
    /// Go's `concurrency.Mutex`.
    GoMutex,
    /// Curator's `InterProcessMutex`.
    Curator(Worker),
    /// The runner in `benches/compare`.
    Redisson(Worker),
}

impl Baseline {
    pub fn go_mutex() -> Result<Self> {
        run(Command::new("go")
            .args(["build", "-o", GO_PROGRAM, "."])
            .current_dir("benches/etcd"))?;
        Ok(Self::GoMutex)
    }

    pub fn curator() -> Self {
        Self::Curator(Worker::java_with_options(&[], "Curator", &[]))
    }

    pub fn redisson() -> Result<Self> {
        let directory = "benches/compare/java";
        run(Command::new("mvn")
            .args(["-q", "dependency:copy-dependencies"])
            .current_dir(directory))?;
        let mut java = Command::new("java");
        java.args(["-cp", "target/dependency/*", "Compare.java"])
            .current_dir(directory);
        // Each round ends by interrupting its threads, which print stack traces.
        java.stderr(Stdio::null());
        Ok(Self::Redisson(Worker::run(java)))
    }

    pub fn uses_jvm(&self) -> bool {
        matches!(self, Self::Curator(_) | Self::Redisson(_))
    }

    /// Runs one round, and returns the acquisitions per second.
    pub async fn measure(&mut self, server: &Service, workload: Workload) -> Result<f64> {
        let Workload { clients, tasks, .. } = workload;
        let (port, millis, all_tasks) = (server.port(), ROUND.as_millis(), clients * tasks);
        let output = match self {
            Self::AdvisoryLocks => return advisory_locks(server, all_tasks).await,
            Self::GetLock => return Ok(get_lock(server, all_tasks).await),
            Self::GoMutex => {
                let args = format!(
                    "127.0.0.1:{port} {clients} {tasks} {} {:?}",
                    ROUND.as_secs(),
                    workload.names
                );
                run(Command::new(GO_PROGRAM).args(args.split(' ')))?
            }
            Self::Curator(java) => {
                java.send(&format!("127.0.0.1:{port} {clients} {tasks} {millis}"));
                java.wait_for("measured").await
            }
            Self::Redisson(java) => {
                // Use a new name, because an interrupted thread may leave its lock held.
                let name = fastrand::u64(..);
                java.send(&format!(
                    "redisson {port} {clients} {all_tasks} {millis} {name}"
                ));
                java.next_line()
                    .await
                    .context("the Redisson runner exited")?
            }
        };
        Ok(output
            .split_whitespace()
            .next()
            .context("no result")?
            .parse()?)
    }
}

/// A waiter blocks its connection, so each task needs its own.
async fn advisory_locks(server: &Service, tasks: usize) -> Result<f64> {
    let connect = async |_| {
        let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
        tokio::spawn(connection);
        anyhow::Ok(client)
    };
    let clients = try_join_all((0..tasks).map(connect)).await?;
    let cycle = async |task: usize| {
        let client = &clients[task];
        client.batch_execute("SELECT pg_advisory_lock(1)").await?;
        Ok(client.batch_execute("SELECT pg_advisory_unlock(1)").await?)
    };
    Ok(throughput(ROUND, tasks, cycle).await)
}

/// Also needs a connection per task.
async fn get_lock(server: &Service, tasks: usize) -> f64 {
    let connect = async |_| Mutex::new(Admin::connect(server).await);
    let sessions = join_all((0..tasks).map(connect)).await;
    let cycle = async |task: usize| {
        let mut session = sessions[task].lock().await;
        ensure!(session.get::<bool>("SELECT GET_LOCK('a', 60)").await);
        ensure!(session.get::<bool>("SELECT RELEASE_LOCK('a')").await);
        Ok(())
    };
    throughput(ROUND, tasks, cycle).await
}

fn run(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
