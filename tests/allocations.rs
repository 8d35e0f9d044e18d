//! Pins the heap allocations of an uncontended cycle, with a new name each time.
//!
//! The counts include the three allocations that format the name. The `redis` driver has different
//! limits, partly because its parser allocates for each reply.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use lockwright::{Cache, Client, TupleKey};
use support::server::Server;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

const CYCLES: usize = 5120;

#[derive(Clone, Copy)]
enum Ending {
    Unlock,
    Drop,
    Write,
}

async fn run_cycles(client: &Client, tasks: usize, ending: Ending) {
    let run = fastrand::u32(1_000_000_000..);
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let client = client.clone();
        running.spawn(async move {
            for cycle in 0..CYCLES / tasks {
                let guard = client.lock(format!("{run}:{task}:{cycle}")).await.unwrap();
                match ending {
                    Ending::Unlock => guard.unlock().await.unwrap(),
                    Ending::Drop => drop(guard),
                    Ending::Write => {
                        guard.call_to_completion(async |_| anyhow::Ok(())).await.unwrap()
                    }
                }
            }
        });
    }
    running.join_all().await;
}

/// The counter sees only this thread, on which a current-thread runtime runs the whole client.
fn assert_allocations(tasks: usize, ending: Ending, [with_fred, with_redis]: [f64; 2]) {
    let server = Server::start();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let connect = Client::connect(server.url()).into_future();
    let client = runtime.block_on(connect).unwrap();
    let counted =
        allocation_counter::measure(|| runtime.block_on(run_cycles(&client, tasks, ending)));
    let per_cycle = |total: u64| total as f64 / CYCLES as f64;
    let (count, bytes) = (
        per_cycle(counted.count_total),
        per_cycle(counted.bytes_total),
    );
    println!("{tasks} tasks: {count:.1} allocations and {bytes:.0} bytes per cycle");
    let limit = if cfg!(feature = "redis") {
        with_redis
    } else {
        with_fred
    };
    assert!(
        count <= limit,
        "{count:.1} allocations per cycle, expected at most {limit}"
    );
}

#[test]
#[ignore = "needs Redis"]
fn one_task() {
    assert_allocations(1, Ending::Unlock, [40.0, 40.0]);
}

#[test]
#[ignore = "needs Redis"]
fn many_tasks() {
    assert_allocations(256, Ending::Unlock, [14.0, 17.0]);
}

#[test]
#[ignore = "needs Redis"]
fn many_tasks_that_drop_their_guards() {
    assert_allocations(256, Ending::Drop, [15.5, 18.5]);
}

#[test]
#[ignore = "needs Redis"]
fn one_task_that_writes() {
    assert_allocations(1, Ending::Write, [50.0, 41.0]);
}

#[test]
#[ignore = "needs Redis"]
fn many_tasks_that_write() {
    assert_allocations(256, Ending::Write, [27.5, 31.5]);
}

/// Returns how much the client's heap grows with each name of 20 bytes that it has written.
fn bytes_per_written_name(server: &Server) -> i64 {
    const NAMES: i64 = 10_000;
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let client = runtime.block_on(Client::connect(server.url()).into_future()).unwrap();
    let write = async |key: i64| {
        let guard = client.rw_lock(format!("{key:020}")).write().await.unwrap();
        guard.unlock().await.unwrap();
    };
    let writes = stream::iter(0..NAMES).for_each_concurrent(16, &write);
    allocation_counter::measure(|| runtime.block_on(writes)).bytes_current / NAMES
}

#[test]
#[ignore = "needs Redis"]
fn written_names_take_memory_only_with_a_replica() {
    let server = Server::start_with(&["--repl-diskless-sync-delay", "0"]);
    let alone = bytes_per_written_name(&server);
    let _replica = Server::start_with(&["--replicaof", "127.0.0.1", &server.port().to_string()]);
    assert!((0..600).any(|_| server.connection().ok(&["WAIT", "1", "100"]).int() == 1));
    let replicated = bytes_per_written_name(&server);
    println!("{alone} bytes per written name, and {replicated} with a replica");
    assert!(alone < 30 && (60..150).contains(&(replicated - alone)));
}

/// Nests `depth` writes, which take turns among `names` locks.
fn nest_writes(client: Client, names: u64, depth: u64) -> BoxFuture<'static, anyhow::Result<()>> {
    let lock = client.lock((depth % names).to_string());
    Box::pin(lock.call_to_completion(async move |_| match depth {
        1 => Ok(()),
        _ => nest_writes(client, names, depth - 1).await,
    }))
}

#[test]
fn nested_writes_take_linear_memory() {
    const DEPTH: u64 = 1000;
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let client = runtime.block_on(Client::connect("memory://").into_future()).unwrap();
    for names in [1, DEPTH] {
        let nest = || runtime.block_on(nest_writes(client.clone(), names, DEPTH)).unwrap();
        let bytes = allocation_counter::measure(nest).bytes_max / DEPTH;
        println!("{names} names: {bytes} bytes per level");
        assert!(bytes < 12_000, "{bytes} bytes per level");
    }
}

/// The name, the call path's frame, the `Held` and the boxed work. `metrics` adds a label list.
#[test]
fn reentry() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let connect = Client::connect("memory://").into_future();
    let client = runtime.block_on(connect).unwrap();
    let reenter = || lockwright::block_on(client.lock("a").with(async |_| ())).unwrap();
    let counted = client.lock("a").blocking_call(|_| {
        reenter();
        anyhow::Ok(allocation_counter::measure(reenter))
    });
    let expected = if cfg!(feature = "metrics") { 5 } else { 4 };
    assert_eq!(counted.unwrap().count_total, expected);
}

/// Returns the allocations of one `operation` on `memory://`, including those of that backend.
fn allocations_in_memory(operation: impl AsyncFn(&Client, &Cache<u32>)) -> u64 {
    const REPEATS: u64 = 100;
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let connect = Client::connect("memory://").name("host").into_future();
    let client = runtime.block_on(connect).unwrap();
    let cache = client.cache("c", 10);
    let repeat = || {
        runtime.block_on(async {
            for _ in 0..REPEATS {
                operation(&client, &cache).await;
            }
        })
    };
    repeat();
    allocation_counter::measure(repeat).count_total / REPEATS
}

async fn look_up(cache: &Cache<u32>) {
    cache.get_with("a", async || anyhow::Ok(1)).await.unwrap();
}

#[test]
fn call() {
    let count = allocations_in_memory(async |client, _| {
        client.lock("a").call(async |_| anyhow::Ok(())).await.unwrap();
    });
    let limit = if cfg!(feature = "metrics") { 23 } else { 22 };
    assert!(count <= limit, "{count} allocations");
}

#[test]
fn cache_hit() {
    assert_eq!(
        allocations_in_memory(async |_, cache| look_up(cache).await),
        0
    );
}

#[test]
fn cache_hit_with_a_typed_key() {
    let uuid = uuid::Uuid::new_v4();
    let count = allocations_in_memory(async |_, cache| {
        let load = async || anyhow::Ok(1);
        cache.clone().keyed().get_with(&u64::MAX, load).await.unwrap();
        cache.clone().keyed().get_with(&i128::MIN, load).await.unwrap();
        cache.clone().keyed().get_with(&uuid, load).await.unwrap();
    });
    assert_eq!(count, 0);
}

#[test]
fn cache_hit_with_a_tuple_key() {
    let key = TupleKey(("shop:eu".to_owned(), uuid::Uuid::new_v4(), 7, 'a'));
    let count = allocations_in_memory(async |_, cache| {
        cache.clone().keyed().get_with(&key, async || anyhow::Ok(1)).await.unwrap();
    });
    assert_eq!(count, 0);
}

#[test]
fn cache_hit_with_idle_expiry() {
    let count = allocations_in_memory(async |_, cache| {
        look_up(&cache.clone().max_idle(Duration::from_secs(3600))).await;
    });
    assert_eq!(count, 0);
}

#[test]
fn cache_miss() {
    let count = allocations_in_memory(async |_, cache| {
        cache.invalidate_locally("a");
        look_up(cache).await;
    });
    assert!(count <= 34, "{count} allocations");
}

#[test]
#[ignore = "needs Redis"]
fn idle_client() {
    let server = Server::start();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let mut client = None;
    let counted = allocation_counter::measure(|| {
        client = Some(runtime.block_on(Client::connect(server.url()).into_future()).unwrap());
    });
    let bytes = counted.bytes_current;
    println!("an idle client: {bytes} bytes");
    assert!(bytes < 300_000, "{bytes} bytes");
}
