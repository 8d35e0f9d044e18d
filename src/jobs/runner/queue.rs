//! The plan of `spawn_loop`: queue for the lock anew for each run, and pause on this host only.

use std::time::Duration;

use tokio::time::sleep;

use super::failure::Failure;
use super::task::{self, Outcome, Plan, Turn};
use super::{JobRunner, Run};
use crate::error::LockError;
use crate::locks::{Held, Lock};
use crate::telemetry::JobLog;

type Job = Box<dyn FnMut(Held) -> Run<bool> + Send>;

pub struct Queue {
    lock: Lock,
    pause: Duration,
    job: Job,
}

impl Queue {
    pub fn spawn(lock: &Lock, pause: Duration, job: Job) -> Result<JobRunner, LockError> {
        if pause.as_millis() == 0 {
            return Err(LockError::Refused(format!(
                "invalid pause {pause:?}: expected at least 1 ms"
            )));
        }
        lock.validate()?;
        let queue = Self {
            lock: lock.clone().timeout(Duration::MAX),
            pause,
            job,
        };
        task::spawn(lock, queue)
    }
}

impl Plan for Queue {
    type Input = ();

    async fn acquire(&mut self, _: &JobLog) -> Result<Turn<()>, Failure> {
        let guard = self.lock.clone().await?;
        Ok(Turn { guard, input: () })
    }

    async fn run(&mut self, held: Held, (): (), _: &JobLog) -> Result<bool, Failure> {
        (self.job)(held).await
    }

    async fn pause(&mut self, outcome: Outcome, _: &JobLog) {
        if outcome != Outcome::Worked {
            sleep(self.pause).await;
        }
    }
}
