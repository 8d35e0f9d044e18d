//! A child process with one client of a Rust library. `java/Safety.java` is Redisson's.
//!
//! It prints `@ready`, and then starts a job for each line `<lock> <ms>` that it reads. Times are
//! microseconds of the wall clock.
//!
//! | It prints | When |
//! |---|---|
//! | `@started <lock> <time>` | The work begins |
//! | `@stopped <lock> <time>` | The work ends, or is cancelled |
//! | `@succeeded <lock>` | The job returns without an error |
//! | `@failed <lock> <error>` | The job returns an error, whether or not its work has begun |

use std::time::Duration;

use anyhow::{Context, Result, bail};
use support::worker::{commands, report};
use tokio::task::{LocalSet, spawn_local};

use crate::journal::now;

/// rslock has no default, so it gets that of the others.
const RSLOCK_LEASE: Duration = Duration::from_secs(30);

#[derive(Clone)]
enum Client {
    Lockwright(lockwright::Client),
    Redissun(redissun::Client),
    Rslock(rslock::LockManager),
}

impl Client {
    async fn connect(library: &str, url: &str) -> Result<Self> {
        Ok(match library {
            "lockwright" => Self::Lockwright(lockwright::Client::connect(url).await?),
            "redissun" => Self::Redissun(redissun::Client::builder().url(url).build().await?),
            "rslock" => Self::Rslock(rslock::LockManager::new(vec![url])),
            _ => bail!("unknown library {library:?}"),
        })
    }

    /// Uses the form that renews the lease, and that cancels the work after a loss if any does.
    async fn run_job(&self, lock: &str, length: Duration) -> Result<()> {
        match self {
            Self::Lockwright(client) => client.lock(lock).call(|_| work(lock, length)).await,
            Self::Redissun(client) => {
                let guard = client.lock(lock).lock().await?;
                work(lock, length).await?;
                Ok(guard.unlock().await?)
            }
            Self::Rslock(manager) => {
                let routine = async || work(lock, length).await;
                manager.using(lock.as_bytes(), RSLOCK_LEASE, routine).await?
            }
        }
    }
}

#[tokio::main]
pub async fn serve(library: &str, url: &str) -> Result<()> {
    let client = Client::connect(library, url).await?;
    report("ready");
    let mut lines = commands();
    let start_jobs = async {
        while let Some(line) = lines.recv().await {
            let (lock, millis) = line.split_once(' ').context("a job needs a length")?;
            let (client, lock) = (client.clone(), lock.to_owned());
            let length = Duration::from_millis(millis.parse()?);
            spawn_local(async move {
                match client.run_job(&lock, length).await {
                    Ok(()) => report(&format!("succeeded {lock}")),
                    Err(error) => report(&format!("failed {lock} {:?}", error.to_string())),
                }
            });
        }
        Ok(())
    };
    LocalSet::new().run_until(start_jobs).await
}

async fn work(lock: &str, length: Duration) -> Result<()> {
    report(&format!("started {lock} {}", now().as_micros()));
    let _stop = ReportStop { lock };
    tokio::time::sleep(length).await;
    Ok(())
}

/// Reports on drop, so that cancelled work does too.
struct ReportStop<'a> {
    lock: &'a str,
}

impl Drop for ReportStop<'_> {
    fn drop(&mut self) {
        report(&format!("stopped {} {}", self.lock, now().as_micros()));
    }
}
