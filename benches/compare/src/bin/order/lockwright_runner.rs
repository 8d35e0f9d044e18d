//! The [runner](crate::runners) for either build of lockwright. `java/Order.java` is Redisson's.

use std::io::stdin;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::runtime::Builder;
use tokio::time::sleep;

use crate::journal::now;
use crate::runners::Library;

/// With the default, the waiters would give up during the longest outage.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(60);

/// The builds have distinct types.
macro_rules! serve {
    ($build:ident, $permits:ident, $urls:ident) => {{
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let connect = async |url| {
            let client = $build::Client::connect(url).unavailable_after(UNAVAILABLE_AFTER).await?;
            anyhow::Ok(match $permits {
                1 => client.fair_lock("a"),
                _ => client.semaphore("a", $permits).fair(),
            })
        };
        let locks = stream::iter($urls.iter().copied()).map(&connect).buffered(8);
        let locks: Vec<_> = runtime.block_on(locks.try_collect())?;
        println!("ready");

        let mut guards = Vec::new();
        for line in stdin().lines() {
            let line = line?;
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["hold"] => {
                    guards =
                        runtime.block_on(try_join_all((0..$permits).map(|_| locks[0].lock())))?;
                    println!("ready");
                }
                ["release"] => guards.clear(),
                ["job", client, id, millis] => {
                    let work = work(id.parse()?, Duration::from_millis(millis.parse()?));
                    let lock = locks[client.parse::<usize>()?].clone();
                    runtime.spawn(async move {
                        if let Err(error) = lock.call_to_completion(|_| work).await {
                            eprintln!("{error}");
                        }
                        println!("ended");
                    });
                }
                _ => bail!("unknown command {line:?}"),
            }
        }
        Ok(())
    }};
}

pub fn run(library: Library, permits: u32, urls: &[&str]) -> Result<()> {
    // A real server does not compete for its core with thousands of clients.
    rustix::process::nice(19)?;
    match library {
        Library::Current => serve!(lockwright, permits, urls),
        Library::Released => serve!(released, permits, urls),
        Library::Redisson => bail!("Redisson's runner is java/Order.java"),
    }
}

async fn work(id: usize, length: Duration) -> Result<()> {
    let start = now();
    sleep(length).await;
    println!("ran {id} {} {}", start.as_micros(), now().as_micros());
    Ok(())
}
