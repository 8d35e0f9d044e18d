//! A repetition waits for every cache, but not for the plain readers beside them.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::client::{Client, Table};
use super::link::Route;
use super::primary::Primary;
use crate::cache::Cache;
use crate::engine::LockTable;
use crate::error::LockError;
use crate::history::connect;
use crate::locks::{Guard, Lock};
use crate::protocol::Kind;
use crate::{MILLI, SECOND};

const ROUTES: [Route; 2] = [Route::Proxy, Route::Sentinel];
const KEY: &str = "a";
const LOCK: &str = "rows:a";
const LEASE: Duration = Duration::from_secs(30);

/// The writer has yet to move to the new primary, which has missed its write.
struct LostWrite {
    primary: Arc<Primary>,
    writer: Client,
    /// It has cached the value from before the write.
    reader: Client,
    _plain_reader: Guard,
}

impl LostWrite {
    async fn new(route: Route) -> Self {
        fastrand::seed(0);
        let (old, primary, table) = (Primary::new(0), Primary::new(1), Table::default());
        let writer = Client::connect(0, &old, route, &table);
        primary.fork_from(&old);
        let reader = Client::connect(1, &primary, route, &table);
        let plain_lock = Lock::new(Kind::Read, [locks(&primary, 2).entry(LOCK.to_owned())]);
        let plain_reader = plain_lock.await.unwrap();
        assert_eq!(reader.read(KEY).await, Some(true));
        writer.clone().write(KEY.to_owned(), MILLI).await;
        assert_eq!(reader.read(KEY).await, Some(false));
        Self {
            primary,
            writer,
            reader,
            _plain_reader: plain_reader,
        }
    }

    async fn move_writer(&self) {
        self.writer.link.move_to(&self.primary).await.expect("a write is lost");
    }

    fn waiters(&self) -> usize {
        self.primary.node.inspect(LOCK).unwrap().waiters.len()
    }

    async fn assert_fresh_without_a_wait(&self) {
        assert_eq!(self.waiters(), 0, "the repetition is still queued");
        let lookup = timeout(100 * MILLI, self.reader.read(KEY));
        assert_eq!(lookup.await, Ok(Some(true)));
    }
}

fn locks(primary: &Primary, index: usize) -> Arc<LockTable> {
    connect(slice::from_ref(&primary.node), index, LEASE)
}

#[tokio::test(start_paused = true)]
async fn repetition_leaves_once_the_cache_has_released() {
    for route in ROUTES {
        let lost = LostWrite::new(route).await;
        lost.move_writer().await;
        sleep(400 * MILLI).await;
        lost.assert_fresh_without_a_wait().await;
    }
}

/// The longer absences make the repetition step aside.
#[tokio::test(start_paused = true)]
async fn repetition_outlasts_a_cache_that_has_missed_its_message() {
    for route in ROUTES {
        for absence in [100 * MILLI, SECOND, 3 * SECOND] {
            let lost = LostWrite::new(route).await;
            let (node, connection) = (&lost.primary.node, lost.primary.node.connection("c1"));
            node.disconnect(&connection);
            lost.move_writer().await;
            sleep(absence).await;
            node.reconnect(&connection);
            sleep(10 * SECOND).await;
            lost.assert_fresh_without_a_wait().await;
        }
    }
}

/// An ordinary writer stops listing the holders once those that it has stepped aside for are gone.
#[tokio::test(start_paused = true)]
async fn repetition_leaves_after_a_load_that_began_while_it_was_aside() {
    for route in ROUTES {
        let lost = LostWrite::new(route).await;
        let (node, connection) = (&lost.primary.node, lost.primary.node.connection("c1"));
        node.disconnect(&connection);
        lost.move_writer().await;
        sleep(2 * SECOND).await;
        assert_eq!(lost.waiters(), 0, "the repetition has not stepped aside");
        node.reconnect(&connection);

        let cache = Cache::new(locks(&lost.primary, 3), "rows".to_owned(), 1);
        let slow_load = cache.get_with(KEY, || async {
            sleep(12 * SECOND).await;
            Ok::<_, LockError>(1)
        });
        slow_load.await.unwrap();
        sleep(2 * SECOND).await;
        lost.assert_fresh_without_a_wait().await;
    }
}
