//! Who must not wait for a cache's window, or fail because of it. The bounds are in virtual time.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use futures_util::poll;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};

use crate::cache::{Cache, Cached};
use crate::engine::{IdlePolicy, LockTable, MIN_WINDOW, Session, SessionConfig};
use crate::error::LockError;
use crate::fleet::{Client, FAR, Fleet, NEAR, Speed, work};
use crate::protocol::{Backend, BackendHandle, Kind};
use crate::{MILLI, SECOND, shards};

/// One request for each keeps the slow server busy for five seconds.
const ENTRIES: usize = 1000;
const LAST_KEY: &str = "00999";

const SLOW: Speed = Speed {
    per_call: Duration::ZERO,
    per_request: Duration::from_millis(5),
    per_field: Duration::ZERO,
};

async fn full_cache_on_a_slow_server() -> (Fleet, Client) {
    let fleet = Fleet::new(NEAR);
    let client = fleet.warm_clients(1, ENTRIES).await.remove(0);
    fleet.server.set_speed(SLOW);
    sleep(SECOND).await;
    (fleet, client)
}

async fn promptly<T>(operation: impl Future<Output = Result<T, LockError>>) -> T {
    timeout(SECOND, operation).await.expect("it waits for the backlog").unwrap()
}

fn backend(client: &Client) -> Arc<dyn Backend> {
    client.table.session.backend.clone()
}

#[tokio::test(start_paused = true)]
async fn nested_lookup_does_not_wait_behind_the_others() {
    let (_fleet, client) = full_cache_on_a_slow_server().await;
    let in_load = tokio::spawn(client.get_with(ENTRIES, client.get(ENTRIES + 1)));
    let others = tokio::spawn(try_join_all(
        (2 * ENTRIES..3 * ENTRIES).map(|key| client.get(key)),
    ));
    promptly(async { in_load.await.unwrap() }).await;
    promptly(client.lock(Kind::Fair, "jobs").call(|_| client.get(ENTRIES + 2))).await;
    assert!(!others.is_finished());
    others.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn unpolled_lookups_do_not_fill_the_window() {
    let (_fleet, client) = full_cache_on_a_slow_server().await;
    let mut parked = Vec::from_iter((1..150).map(|key| client.get(ENTRIES + key)));
    for lookup in &mut parked {
        assert!(poll!(lookup).is_pending());
    }
    promptly(client.get(ENTRIES)).await;
}

#[tokio::test(start_paused = true)]
async fn patient_lookups_succeed_while_impatient_ones_overload_the_server() {
    let (_fleet, client) = full_cache_on_a_slow_server().await;
    let mut patient = Vec::new();
    for key in ENTRIES..6 * ENTRIES {
        match key % 100 {
            0 => patient.push(tokio::spawn(timeout(3 * SECOND, client.get(key)))),
            _ => drop(tokio::spawn(timeout(500 * MILLI, client.get(key)))),
        }
        sleep(2 * MILLI).await;
    }
    assert!(try_join_all(patient).await.unwrap().iter().all(|it| *it == Ok(Ok(()))));
}

#[tokio::test(start_paused = true)]
async fn page_reads_through_after_one_limit_for_all_its_keys() {
    let (_fleet, mut client) = full_cache_on_a_slow_server().await;
    client.cache = client.cache.read_through_after(600 * MILLI);
    promptly(client.page(ENTRIES..2 * ENTRIES)).await;
}

#[tokio::test(start_paused = true)]
async fn writers_do_not_wait_for_the_releases_of_other_keys() {
    let (fleet, client) = full_cache_on_a_slow_server().await;
    client.cache.clear_locally();
    assert!(promptly(client.cache.write(LAST_KEY).try_lock()).await.is_some());
    promptly(fleet.client().write(ENTRIES - 2)).await;
}

#[tokio::test(start_paused = true)]
async fn refill_does_not_share_the_server_with_releases() {
    let (fleet, client) = full_cache_on_a_slow_server().await;
    client.cache.clear_locally();
    fleet.server.take_usage();
    client.page(0..ENTRIES).await.unwrap();
    let requests = fleet.server.take_usage().requests;
    assert!(requests < 1100, "{requests} requests");
}

#[tokio::test(start_paused = true)]
async fn releases_of_a_fleet_leave_the_server_responsive_and_end() {
    let fleet = Fleet::new(NEAR);
    let clients = fleet.warm_clients(50, 40).await;
    fleet.server.set_speed(SLOW);
    clients.iter().for_each(|client| client.cache.clear_locally());
    let lock = clients[0].lock(Kind::Fair, "jobs");
    let jobs = try_join_all((0..40).map(|_| lock.call(|_| work(10 * MILLI))));
    timeout(6 * SECOND, jobs)
        .await
        .expect("each job waits for every client")
        .unwrap();
    sleep(45 * SECOND).await;
    assert_eq!(
        backend(&clients[0]).holders("c:00039").await,
        Ok(Vec::new())
    );
}

#[tokio::test(start_paused = true)]
async fn evicted_holds_do_not_pile_up_under_overload() {
    let (fleet, mut client) = full_cache_on_a_slow_server().await;
    client.cache = Cache::new(client.table.clone(), "small".to_owned(), 1);
    fleet.server.take_usage();
    try_join_all((0..4000).map(|key| client.get(key))).await.unwrap();
    let releases = fleet.server.take_usage().requests - 4000;
    assert!(releases > 1800, "{releases} releases");
}

#[tokio::test(start_paused = true)]
async fn close_sends_the_pending_releases_despite_an_outage() {
    let (fleet, client) = full_cache_on_a_slow_server().await;
    client.cache.clear_locally();
    tokio::join!(biased; client.close(), fleet.reconnect(2500 * MILLI));
    let observer = backend(&fleet.client());
    for key in 0..ENTRIES {
        assert_eq!(
            observer.holders(&format!("c:{key:05}")).await,
            Ok(Vec::new())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn lookups_fail_together_in_an_outage() {
    for is_noticed in [true, false] {
        let (fleet, client) = full_cache_on_a_slow_server().await;
        let lookups = join_all((0..500).map(|key| client.get(ENTRIES + key)));
        match is_noticed {
            true => client.kill(),
            false => fleet.server.stall(600 * SECOND),
        }
        let results = timeout(16 * SECOND, lookups).await.expect("they fail one after another");
        assert!(results.iter().all(|it| matches!(it, Err(LockError::Unavailable(_)))));
    }
}

#[tokio::test(start_paused = true)]
async fn wait_between_two_short_outages_is_no_outage() {
    for first_key in [0, ENTRIES] {
        let (fleet, client) = full_cache_on_a_slow_server().await;
        fleet.reconnect(10 * MILLI).await;
        fleet.server.set_speed(Speed::with_unbatched(30 * MILLI));
        // The cached keys need a confirmation, and the others a read lock.
        let lookups =
            try_join_all((0..ENTRIES).map(|key| tokio::spawn(client.get(first_key + key))));
        for pause in [2 * SECOND, 12 * SECOND] {
            sleep(pause).await;
            fleet.reconnect(10 * MILLI).await;
        }
        let mut lookups = pin!(lookups);
        assert!(poll!(&mut lookups).is_pending(), "the backlog is too short");
        let errors = lookups.await.unwrap().into_iter().filter(Result::is_err).count();
        assert_eq!(errors, 0, "from key {first_key}");
    }
}

#[tokio::test(start_paused = true)]
async fn lapsed_entry_is_cached_again_by_callers_that_wait_for_one_round_trip() {
    let fleet = Fleet::new(FAR);
    let mut client = fleet.warm_clients(1, 1).await.remove(0);
    fleet.reconnect(8 * SECOND).await;
    // This restores the volume lease and the generation.
    client.get(1).await.unwrap();
    client.cache = client.cache.read_through_after(FAR * 3 / 2);
    let earlier_loads = fleet.rows.loads();
    for _ in 0..10 {
        client.get(0).await.unwrap();
        sleep(SECOND).await;
    }
    assert_eq!(fleet.rows.loads() - earlier_loads, 2);
}

#[tokio::test(start_paused = true)]
async fn get_if_cached_recovers_after_a_reconnect() {
    let (fleet, client) = full_cache_on_a_slow_server().await;
    fleet.reconnect(10 * MILLI).await;
    sleep(SECOND).await;
    fleet.server.take_usage();
    for _ in 0..100 {
        client.cache.get_if_cached(LAST_KEY);
    }
    sleep(100 * MILLI).await;
    assert!(client.cache.get_if_cached(LAST_KEY).is_some());
    assert!(fleet.server.take_usage().requests <= 2);
}

#[tokio::test(start_paused = true)]
async fn wait_for_the_next_write_outlasts_a_reconnect() {
    let (fleet, client) = full_cache_on_a_slow_server().await;
    let cached = Cached::new(client.table.entry("flag".to_owned()));
    let get = |value| cached.get(ready(Ok::<_, LockError>(value)));
    let seen = get(false).await.unwrap();
    let wait = async {
        while !*get(true).await? {
            cached.changed(&seen).await;
        }
        Ok(())
    };
    let write = async {
        fleet.reconnect(10 * MILLI).await;
        fleet.client().lock(Kind::Write, "flag").lock().await.map(drop)
    };
    promptly(async { tokio::try_join!(wait, write) }).await;
}

#[tokio::test(start_paused = true)]
async fn stuck_shard_does_not_hold_up_the_other() {
    let servers = [Fleet::new(NEAR), Fleet::new(NEAR)];
    let connect = |server: &Fleet| BackendHandle {
        backend: backend(&server.client()),
        events: unbounded_channel().1,
    };
    let config = SessionConfig {
        client_id: "sharded".to_owned(),
        namespace: None,
        lease: 30 * SECOND,
        unavailable_after: 10 * SECOND,
        min_cache_window: MIN_WINDOW,
    };
    let session = Session::start(shards::open(servers.iter().map(connect).collect()), config);
    let cache = Cache::new(
        LockTable::new(session, IdlePolicy::Release),
        "c".to_owned(),
        ENTRIES,
    );
    let get = async |key: usize| cache.get(&key.to_string(), ready(Ok::<_, LockError>(()))).await;
    let keys_on =
        |shard| (0..ENTRIES).filter(move |key| shards::shard_of(&format!("c:{key}"), 2) == shard);
    try_join_all(keys_on(1).take(1).map(get)).await.unwrap();
    servers[1].server.stall(600 * SECOND);
    tokio::select! {
        biased;
        _ = join_all(keys_on(1).map(get)) => panic!("the shard is stuck"),
        _ = promptly(try_join_all(keys_on(0).map(get))) => {}
    }
}
