//! The established lock implementations that the `services` benchmark compares with.
//!
//! A Java baseline keeps one JVM for all rounds, so that it stays warm.

use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, ensure};
use futures_util::future::{join_all, try_join_all};
use support::mysql::Admin;
use support::service::Service;
use support::worker::Worker;
use tokio::sync::Mutex;
use tokio_postgres::NoTls;

use crate::workload::{Locks, Mode, Workload};
use crate::{ROUND, Result, Row};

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
        java.args(["-cp", "target/dependency/*", "Compare.java"]).current_dir(directory);
        // Each round ends by interrupting its threads, which print stack traces.
        java.stderr(Stdio::null());
        Ok(Self::Redisson(Worker::run(java)))
    }

    pub fn uses_jvm(&self) -> bool {
        matches!(self, Self::Curator(_) | Self::Redisson(_))
    }

    /// Runs one round, and returns the acquisitions per second.
    pub async fn measure(&mut self, server: &Service, row: Row) -> Result<f64> {
        let Row { clients, tasks, .. } = row;
        let (port, millis, all_tasks) = (server.port(), ROUND.as_millis(), clients * tasks);
        let output = match self {
            // A waiter blocks its connection, so each task needs its own.
            Self::AdvisoryLocks => {
                let sessions = (0..all_tasks).map(|_| AdvisoryLock::connect(server));
                return row.measure(&try_join_all(sessions).await?).await;
            }
            Self::GetLock => {
                let sessions = (0..all_tasks).map(|_| GetLock::connect(server));
                return row.measure(&join_all(sessions).await).await;
            }
            Self::GoMutex => {
                let names = match row.workload {
                    Workload::Fresh => "NewPerCycle",
                    _ => "One",
                };
                let args = format!(
                    "127.0.0.1:{port} {clients} {tasks} {} {names}",
                    ROUND.as_secs()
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
                java.next_line().await.context("the Redisson runner exited")?
            }
        };
        Ok(output.split_whitespace().next().context("no result")?.parse()?)
    }
}

#[derive(Clone)]
struct AdvisoryLock(Arc<tokio_postgres::Client>);

impl AdvisoryLock {
    async fn connect(server: &Service) -> Result<Self> {
        let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
        tokio::spawn(connection);
        Ok(Self(client.into()))
    }
}

impl Locks for AdvisoryLock {
    type Held = ();

    async fn lock(&self, _: &str, _: Mode) -> Result {
        Ok(self.0.batch_execute("SELECT pg_advisory_lock(1)").await?)
    }

    async fn unlock(&self, (): ()) -> Result {
        Ok(self.0.batch_execute("SELECT pg_advisory_unlock(1)").await?)
    }
}

#[derive(Clone)]
struct GetLock(Arc<Mutex<Admin>>);

impl GetLock {
    async fn connect(server: &Service) -> Self {
        Self(Arc::new(Mutex::new(Admin::connect(server).await)))
    }

    async fn query(&self, sql: &str) -> Result {
        ensure!(self.0.lock().await.get::<bool>(sql).await);
        Ok(())
    }
}

impl Locks for GetLock {
    type Held = ();

    async fn lock(&self, _: &str, _: Mode) -> Result {
        self.query("SELECT GET_LOCK('a', 60)").await
    }

    async fn unlock(&self, (): ()) -> Result {
        self.query("SELECT RELEASE_LOCK('a')").await
    }
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
