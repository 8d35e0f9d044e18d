//! A database whose commits take time, and land whether or not their sender still waits.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use crate::MILLI;
use crate::transaction::Adapter;
use crate::whole_client::signal::Signal;

/// It has one write, which changes every row from version 0 to 1.
#[derive(Clone)]
pub struct Database {
    pub stage: Arc<Signal<Stage>>,
    commit_time: Duration,
    /// The names that the transaction has locked.
    fenced: usize,
    /// A process that was killed sends nothing more.
    pub is_cut_off: Arc<Mutex<bool>>,
}

#[derive(Clone, Copy, Default, PartialEq, PartialOrd, Debug)]
pub enum Stage {
    #[default]
    Idle,
    WorkEnded,
    CommitSent,
    Committed,
}

impl Database {
    pub fn new(commit_time: Duration, fenced: usize) -> Self {
        Self {
            stage: Arc::default(),
            commit_time,
            fenced,
            is_cut_off: Arc::default(),
        }
    }

    pub fn version(&self) -> u64 {
        u64::from(self.stage.get() == Stage::Committed)
    }

    pub fn advance_to(&self, stage: Stage) {
        self.stage.update(|current| *current = stage);
    }

    pub async fn reached(&self, stage: Stage) {
        while self.stage.get() < stage {
            self.stage.changed.notified().await;
        }
    }

    pub async fn send_commit(&self) -> io::Result<()> {
        if *self.is_cut_off.lock().unwrap() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.advance_to(Stage::CommitSent);
        let database = self.clone();
        let server = tokio::spawn(async move {
            sleep(database.commit_time).await;
            database.advance_to(Stage::Committed);
        });
        Ok(server.await?)
    }

    /// Recognizes the statements of the fence by their start.
    fn answer(&self, sql: &str) -> Vec<&'static str> {
        if sql.starts_with("INSERT") {
            vec!["7 1 db"; self.fenced]
        } else if sql.starts_with("SELECT unnest") {
            vec!["db", "fence"]
        } else if sql.starts_with("SELECT CASE") {
            vec![match self.stage.get() {
                Stage::Committed => "committed",
                Stage::CommitSent => "running",
                Stage::Idle | Stage::WorkEnded => "aborted",
            }]
        } else {
            vec!["7"]
        }
    }
}

impl Adapter for Database {
    type Transaction = Self;
    type Error = io::Error;

    async fn begin(&self) -> io::Result<Self> {
        Ok(self.clone())
    }

    async fn query(database: &mut Self, sql: String, _: Vec<String>) -> io::Result<Vec<String>> {
        sleep(MILLI).await;
        Ok(database.answer(&sql).into_iter().map(str::to_owned).collect())
    }

    async fn commit(database: Self) -> io::Result<()> {
        database.send_commit().await
    }

    async fn rollback(_: Self) -> io::Result<()> {
        Ok(())
    }
}
