// Several tasks of each build contend with `call_to_completion`. Included by `rolling_upgrade.rs`,
// which defines `first_build` and `second_build`.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use support::time::eventually;
use tokio::task::JoinSet;
use tokio::time::sleep;

const TASKS_PER_CLIENT: usize = 4;

/// How often the lock has to pass between the builds. No task stops before that, so a build that
/// starves the other fails the test.
const TURNS: usize = 20;

#[derive(Clone, Copy, PartialEq)]
enum Build {
    First,
    Second,
}

#[derive(Default)]
struct Resource {
    is_in_use: AtomicBool,
    token: AtomicI64,
    last_writer: Mutex<Option<Build>>,
    turns: AtomicUsize,
}

impl Resource {
    async fn write(self: Arc<Self>, build: Build, token: i64) -> Result<()> {
        ensure!(!self.is_in_use.swap(true, SeqCst), "two holders");
        let previous = self.token.swap(token, SeqCst);
        ensure!(token > previous, "token {token} follows {previous}");
        if self.last_writer.lock().unwrap().replace(build) != Some(build) {
            self.turns.fetch_add(1, SeqCst);
        }
        sleep(Duration::from_millis(1)).await;
        self.is_in_use.store(false, SeqCst);
        Ok(())
    }
}

#[derive(Default)]
struct Writers {
    resource: Arc<Resource>,
    tasks: JoinSet<Result<()>>,
}

impl Writers {
    fn spawn<F>(&mut self, write: impl Fn(Arc<Resource>) -> F + Clone + Send + 'static)
    where
        F: Future<Output = Result<()>> + Send,
    {
        for _ in 0..TASKS_PER_CLIENT {
            let (resource, write) = (self.resource.clone(), write.clone());
            self.tasks.spawn(async move {
                while resource.turns.load(SeqCst) < TURNS {
                    write(resource.clone()).await?;
                }
                Ok(())
            });
        }
    }

    async fn finish(mut self) -> Result<()> {
        while !self.tasks.is_empty() {
            let turns = self.resource.turns.load(SeqCst);
            let has_passed = || self.resource.turns.load(SeqCst) > turns;
            tokio::select! {
                Some(result) = self.tasks.join_next() => result??,
                () = eventually("the other build's turn", has_passed) => {}
            }
        }
        Ok(())
    }
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let first = first_build::Client::connect(url).namespace(namespace).await?;
    let second = second_build::Client::connect(url).namespace(namespace).await?;
    contend(first.lock("ledger"), second.lock("ledger")).await?;
    contend(first.fair_lock("jobs"), second.fair_lock("jobs")).await?;
    contend(
        first.rw_lock("prices").write(),
        second.rw_lock("prices").write(),
    )
    .await
}

async fn contend(first: first_build::Lock, second: second_build::Lock) -> Result<()> {
    let mut writers = Writers::default();
    writers.spawn(move |resource| {
        first.call_to_completion(|held| resource.write(Build::First, held.token()))
    });
    writers.spawn(move |resource| {
        second.call_to_completion(|held| resource.write(Build::Second, held.token()))
    });
    writers.finish().await
}
