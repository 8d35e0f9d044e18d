//! Workloads that write cached keys.

use std::time::Duration;

use tokio::time::sleep;

use super::{Cost, Meter};
use crate::fleet::{arrival_gap, work};
use crate::{MILLI, SECOND};

pub async fn healthy_readers(meter: &Meter, readers: usize) -> Cost {
    meter.fleet.warm_clients(readers, 1).await;
    meter.spawn(meter.fleet.client().write(0));
    meter.measure_tasks().await
}

/// Each reader has just begun a load of two seconds.
pub async fn slow_loads(meter: &Meter, readers: usize) -> Cost {
    for reader in meter.fleet.clients(readers) {
        meter.spawn(reader.get_with(0, work(2 * SECOND)));
    }
    sleep(100 * MILLI).await;
    meter.spawn(meter.fleet.client().write(0));
    meter.measure_tasks().await
}

/// One reader has died, and the others look the key up once a second.
pub async fn dead_reader(meter: &Meter, readers: usize) -> Cost {
    kill_one_reader(meter, readers, SECOND).await;
    meter.spawn(meter.fleet.client().write(0));
    meter.measure_tasks().await
}

/// The same with ten lookups a second. A second writer queues behind the readers.
pub async fn hot_key(meter: &Meter, readers: usize, writers: u32) -> Cost {
    kill_one_reader(meter, readers, 100 * MILLI).await;
    for number in 0..writers {
        let writer = meter.fleet.client();
        meter.spawn(async move {
            sleep(number * 400 * MILLI).await;
            writer.write(0).await
        });
    }
    meter.measure_tasks().await
}

async fn kill_one_reader(meter: &Meter, readers: usize, mean_pause: Duration) {
    let mut readers = meter.fleet.warm_clients(readers, 1).await;
    readers.pop().unwrap().kill();
    meter.keep_reading(&readers, 1, mean_pause);
}

/// One batch of keys that three clients have cached, and keep reading.
pub async fn write_all(meter: &Meter, keys: usize) -> Cost {
    let readers = meter.fleet.warm_clients(3, keys).await;
    meter.keep_reading(&readers, keys, 50 * MILLI);
    meter.spawn(meter.fleet.client().write_all((0..keys).collect(), 5 * MILLI));
    meter.measure_tasks().await
}

/// Batches arrive on four clients. Each writes 20 of 200 keys in 200 ms, so most of them overlap.
pub async fn batches(meter: &Meter, count: usize, mean_gap: Duration) -> Cost {
    send_batches(meter, vec![mean_gap; count]).await
}

/// A third of them arrive at once. The rest follow at three a second, which lets the backlog drain.
pub async fn batches_after_backlog(meter: &Meter, count: usize) -> Cost {
    let mut mean_gaps = vec![330 * MILLI; count];
    mean_gaps[..count / 3].fill(MILLI);
    send_batches(meter, mean_gaps).await
}

async fn send_batches(meter: &Meter, mean_gaps: Vec<Duration>) -> Cost {
    let readers = meter.fleet.warm_clients(1, 200).await;
    meter.keep_reading(&readers, 200, 100 * MILLI);
    let mut random = fastrand::Rng::with_seed(0);
    let arrivals = async {
        for (writer, mean_gap) in meter.fleet.clients(4).iter().cycle().zip(mean_gaps) {
            sleep(arrival_gap(&mut random, mean_gap)).await;
            meter.spawn(writer.write_all(random.choose_multiple(0..200, 20), 200 * MILLI));
        }
        Ok(())
    };
    meter.measure(arrivals).await
}
