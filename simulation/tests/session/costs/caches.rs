//! Workloads that fill, keep and empty caches.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::sleep;

use super::{Cost, Meter};
use crate::cache::Cache;
use crate::fleet::{Client, Speed, work};
use crate::uneven::{Delay, SMALL_QUOTA};
use crate::{MILLI, SECOND};

/// How long the effects of an event are measured.
const AFTERMATH: Duration = Duration::from_secs(5);
const OUTAGE: Duration = Duration::from_millis(10);

pub enum Start {
    /// The client has sent no request yet.
    New,
    /// It has had some misses of other keys, one at a time.
    Warm,
}

impl Start {
    async fn client(self, meter: &Meter) -> Client {
        let client = meter.fleet.client();
        if let Self::Warm = self {
            for key in 90_000..90_020 {
                client.get(key).await.unwrap();
            }
            sleep(SECOND).await;
        }
        client
    }
}

async fn full_cache(meter: &Meter, entries: usize) -> Client {
    meter.fleet.warm_clients(1, entries).await.remove(0)
}

/// Ten clients that each look up about 20 keys a second.
async fn busy_readers(meter: &Meter, entries: usize) -> Vec<Client> {
    let readers = meter.fleet.warm_clients(10, entries).await;
    meter.keep_reading(&readers, entries, 50 * MILLI);
    readers
}

pub async fn idle_hour(meter: &Meter, entries: usize) -> Cost {
    full_cache(meter, entries).await;
    meter.measure(work(3600 * SECOND)).await
}

pub async fn hits(meter: &Meter, lookups: usize) -> Cost {
    let client = full_cache(meter, 10).await;
    (0..lookups).for_each(|number| meter.spawn(client.get(number % 10)));
    meter.measure_tasks().await
}

/// One miss after another, in a cache of 20 entries.
pub async fn evictions(meter: &Meter, lookups: usize) -> Cost {
    let mut client = meter.fleet.client();
    client.cache = Cache::new(client.table.clone(), "small".to_owned(), 20);
    let scan = async {
        for key in 0..lookups {
            client.get(key).await?;
        }
        Ok(())
    };
    meter.measure(scan).await
}

/// Returns a client whose entries are all due for a refresh.
async fn old_cache(meter: &Meter, entries: usize) -> Client {
    let mut client = full_cache(meter, entries).await;
    client.cache = client.cache.refresh_after(AFTERMATH);
    sleep(AFTERMATH).await;
    client
}

/// One hit a millisecond, each on another old key, and then a second for the refreshes to end.
pub async fn refresh(meter: &Meter, keys: usize) -> Cost {
    let client = old_cache(meter, keys).await;
    let scan = async {
        for key in 0..keys {
            client.get(key).await?;
            sleep(MILLI).await;
        }
        work(SECOND).await
    };
    meter.measure(scan).await
}

/// The same with one `get_many_with`.
pub async fn refresh_page(meter: &Meter, keys: usize) -> Cost {
    let client = old_cache(meter, keys).await;
    meter.spawn(work(SECOND));
    meter.measure(client.page(0..keys)).await
}

/// A concurrent lookup for each key.
pub async fn fill(meter: &Meter, keys: usize, start: Start) -> Cost {
    let client = start.client(meter).await;
    (0..keys).for_each(|key| meter.spawn(client.get(key)));
    meter.measure_tasks().await
}

/// One `get_many_with` for all keys.
pub async fn page(meter: &Meter, keys: usize, start: Start) -> Cost {
    let client = start.client(meter).await;
    meter.measure(client.page(0..keys)).await
}

/// One page of 100 new keys after another, on a server with uneven delay.
pub async fn pages(meter: &Meter, count: usize, delay: Delay) -> Cost {
    let client = Start::Warm.client(meter).await;
    meter.fleet.server.set_delay(delay);
    let browse = async {
        for number in 0..count {
            client.page(100 * number..100 * (number + 1)).await?;
        }
        Ok(())
    };
    meter.measure(browse).await
}

/// Ten new clients each look up all keys at once, on a slow server with a CPU quota.
pub async fn cold_start_under_quota(meter: &Meter, keys: usize) -> Cost {
    meter.fleet.server.set_speed(Speed::with_unbatched(2 * MILLI));
    meter.fleet.server.set_delay(SMALL_QUOTA);
    for client in meter.fleet.clients(10) {
        (0..keys).for_each(|key| meter.spawn(client.get(key)));
    }
    meter.measure_tasks().await
}

pub async fn close(meter: &Meter, entries: usize) -> Cost {
    let client = full_cache(meter, entries).await;
    meter.measure(client.close().map(Ok)).await
}

pub async fn reconnect(meter: &Meter, entries: usize) -> Cost {
    busy_readers(meter, entries).await;
    meter.fleet.reconnect(OUTAGE).await;
    meter.measure(work(AFTERMATH)).await
}

/// The page was cached before the reconnect.
pub async fn page_after_reconnect(meter: &Meter, keys: usize) -> Cost {
    let client = full_cache(meter, keys).await;
    meter.fleet.reconnect(OUTAGE).await;
    meter.measure(client.page(0..keys)).await
}

/// A writer repeats its recent invalidations on the new primary.
pub async fn failover(meter: &Meter, writes: usize) -> Cost {
    let writer = meter.fleet.client();
    for key in 0..writes {
        writer.write(key).await.unwrap();
    }
    busy_readers(meter, writes).await;
    meter.fleet.fail_over(OUTAGE).await;
    meter.measure(work(AFTERMATH)).await
}

pub async fn clear(meter: &Meter, entries: usize) -> Cost {
    let readers = busy_readers(meter, entries).await;
    meter.spawn(work(AFTERMATH));
    meter.measure(readers[0].import(0..entries)).await
}

/// A new client caches the 50 keys that all others have had for `uptime`, and closes.
pub async fn join(meter: &Meter, clients: usize, uptime: Duration) -> Cost {
    meter.fleet.warm_clients(clients, 50).await;
    sleep(uptime).await;
    let client = meter.fleet.client();
    meter.spawn(async move {
        client.page(0..50).await?;
        client.close().await;
        Ok(())
    });
    meter.measure_tasks().await
}
