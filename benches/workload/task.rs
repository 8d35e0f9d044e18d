//! One task's loop of acquires and releases.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;

use super::{Form, Locks, Mode, Round, Workload};

pub struct Task {
    workload: Workload,
    form: Form,
    name: String,
    id: usize,
    end: Instant,
    pub cycles: u32,
    pub waits: Vec<Duration>,
    waiting_since: Option<Instant>,
}

impl Task {
    pub fn new(round: Round, id: usize, end: Instant) -> Self {
        Self {
            workload: round.workload,
            form: round.form,
            name: round.name.to_owned(),
            id,
            end,
            cycles: 0,
            waits: Vec::new(),
            waiting_since: None,
        }
    }

    pub async fn run(mut self, client: impl Locks) -> Result<Self> {
        let (name, end) = (self.name.clone(), self.end.into());
        let work = async {
            match self.workload {
                Workload::Reenter => client.with(&name, self.repeat(&client, &name)).await,
                _ => self.repeat(&client, &name).await,
            }
        };
        timeout_at(end, work).await.unwrap_or(Ok(()))?;
        // A wait that the end of the round cut short counts too, or starvation would not show.
        self.record_wait();
        Ok(self)
    }

    async fn repeat(&mut self, client: &impl Locks, name: &str) -> Result<()> {
        loop {
            let now = Instant::now();
            if now >= self.end {
                return Ok(());
            }
            self.waiting_since = Some(now);
            if self.form == Form::Guard
                && matches!(self.workload, Workload::With | Workload::Reenter)
            {
                let work = async {
                    self.record_wait();
                    Ok(())
                };
                client.with(name, work).await?;
            } else {
                self.lock_and_unlock(client).await?;
            }
            self.cycles += 1;
        }
    }

    async fn lock_and_unlock(&mut self, client: &impl Locks) -> Result<()> {
        let name = match self.workload {
            Workload::Fresh | Workload::Dropped => {
                &format!("{}-{}-{}", self.name, self.id, self.cycles)
            }
            Workload::Mixed => &format!("{}-{}", self.name, fastrand::u32(..1000)),
            _ => &self.name,
        };
        let mode = match self.workload {
            Workload::Mixed if fastrand::u8(..20) == 0 => Mode::Write,
            Workload::Mixed | Workload::Read => Mode::Read,
            Workload::Fair => Mode::Fair,
            Workload::Permits => Mode::Permit { limit: 16 },
            _ => Mode::Plain,
        };
        if self.workload == Workload::Dropped {
            let held = client.lock(name, mode).await?;
            self.record_wait();
            client.drop_guard(held);
            return Ok(());
        }
        let has_work = self.workload == Workload::Work;
        let work = async move {
            let started = Instant::now();
            if has_work {
                // tokio's timer would round this up to 2 ms, unlike those of Go and Java.
                spawn_blocking(|| std::thread::sleep(Duration::from_millis(1))).await?;
            }
            Ok(started)
        };
        let started = client.section(name, mode, self.form, work).await?;
        self.waits.extend(self.waiting_since.take().map(|since| started - since));
        Ok(())
    }

    fn record_wait(&mut self) {
        self.waits.extend(self.waiting_since.take().map(|since| since.elapsed()));
    }
}
