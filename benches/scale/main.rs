//! Resource usage with many locks, waiters and clients. A full run takes about five minutes.
//!
//! ```sh
//! cargo bench --bench scale                  # all rows, on temporary servers
//! cargo bench --bench scale -- renewals      # one of: renewals waiters clients restart cluster names
//! ```

use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Lock};
use support::server::Server;
use tokio::time::sleep;

mod cluster;

type Result<T = ()> = anyhow::Result<T>;

#[tokio::main]
async fn main() -> Result {
    let filter = std::env::args().skip(1).find(|arg| !arg.starts_with('-')).unwrap_or_default();
    if "renewals".contains(&filter) {
        renewals().await?;
    }
    if "waiters".contains(&filter) {
        waiters().await?;
    }
    if "clients".contains(&filter) {
        clients().await?;
    }
    if "restart".contains(&filter) {
        restart().await?;
    }
    if "cluster".contains(&filter) {
        cluster::run().await?;
    }
    if "names".contains(&filter) {
        names().await?;
    }
    Ok(())
}

/// Measures server CPU over one lease, during which each hold is renewed three times.
async fn renewals() -> Result {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let holds = try_join_all((0..20_000).map(|n| client.lock(format!("{n}")).lock())).await?;
    let lease = Duration::from_secs(30);
    sleep(lease / 3).await; // wait for the first renewal
    let before = server.cpu_seconds();
    sleep(lease).await;
    let cpu_percent = (server.cpu_seconds() - before) / lease.as_secs_f64() * 100.0;
    println!(
        "renewing {} locks of one client: {cpu_percent:.1}% of a server core",
        holds.len()
    );
    client.close().await;
    Ok(())
}

async fn waiters() -> Result {
    let server = Server::start();
    let holder = Client::connect(server.url()).await?;
    let waiter = Client::connect(server.url()).await?;
    let guard = holder.fair_lock("a").await?;
    let lock_and_unlock =
        |lock: Lock| async move { lock.await?.unlock().await.map_err(anyhow::Error::from) };
    let tasks: Vec<_> = (0..10_000)
        .map(|_| tokio::spawn(lock_and_unlock(waiter.fair_lock("a"))))
        .collect();
    while holder.inspect("a").await?[0].waiters.len() < tasks.len() {}
    let before = server.cpu_seconds();
    let calls = server.script_calls();
    let time = Duration::from_secs(5);
    sleep(time).await;
    let seconds = time.as_secs_f64();
    let cpu_percent = (server.cpu_seconds() - before) / seconds * 100.0;
    let calls = (server.script_calls() - calls) as f64 / seconds;
    println!(
        "{} waiting tasks: {calls:.0} requests/s, {cpu_percent:.1}% of a server core",
        tasks.len()
    );
    let started = Instant::now();
    guard.unlock().await?;
    for task in tasks {
        task.await??;
    }
    println!("the queue drained in {:.1?}", started.elapsed());
    Ok(())
}

async fn clients() -> Result {
    let server = Server::start();
    let clients =
        try_join_all((0..1000).map(async |_| Client::connect(server.url()).await)).await?;
    let mut guard = clients[0].lock("a").await?;
    let mut tasks: Vec<_> = clients[1..]
        .iter()
        .map(|client| tokio::spawn(client.lock("a").lock()))
        .collect();
    while clients[0].inspect("a").await?[0].waiters.len() < tasks.len() {}
    let (started, calls, waiting) = (Instant::now(), server.script_calls(), tasks.len());
    while !tasks.is_empty() {
        guard.unlock().await?;
        let (next, _, others) = futures_util::future::select_all(tasks).await;
        (guard, tasks) = (next??, others);
    }
    let calls = (server.script_calls() - calls) as f64 / waiting as f64;
    println!(
        "{waiting} waiting clients: {:.0?} and {calls:.1} requests per handoff",
        started.elapsed() / waiting as u32
    );
    guard.unlock().await?;
    join_all(clients.iter().map(Client::close)).await;
    Ok(())
}

/// Restarts the server, with its data, under a long fair queue. The holder releases at once, so a
/// client that is slow to reconnect loses its position.
async fn restart() -> Result {
    const CLIENTS: usize = 2000;
    let mut server = Server::start();
    let holder = Client::connect(server.url()).await?;
    let guard = holder.fair_lock("a").await?;
    let started = Instant::now();
    let connect =
        |n| tokio::spawn(Client::connect(server.url()).name(format!("{n}")).into_future());
    let clients = try_join_all((0..CLIENTS).map(connect)).await?;
    let clients = clients.into_iter().collect::<std::result::Result<Vec<_>, _>>()?;
    println!("{CLIENTS} clients connected in {:.1?}", started.elapsed());

    let take_turn = |client: &Client| {
        let lock = client.fair_lock("a");
        tokio::spawn(async move {
            let guard = lock.await?;
            let token = guard.token();
            guard.unlock().await?;
            anyhow::Ok(token)
        })
    };
    let turns: Vec<_> = clients.iter().map(take_turn).collect();
    let queue = loop {
        let waiters = holder.inspect("a").await?.remove(0).waiters;
        if waiters.len() == CLIENTS {
            break waiters;
        }
        sleep(Duration::from_millis(100)).await;
    };

    println!("they were queued after {:.1?}", started.elapsed());
    server.connection().ok(&["SAVE"]);
    server.restart();
    let restarted = Instant::now();
    guard.unlock().await?;
    let tokens = try_join_all(turns).await?.into_iter().collect::<Result<Vec<_>>>()?;
    let elapsed = restarted.elapsed();
    let mut in_queue_order = Vec::new();
    for waiter in queue {
        let (name, _) = waiter.client.split_once('-').expect("a client ID starts with the name");
        in_queue_order.push(tokens[name.parse::<usize>()?]);
    }
    let overtaken = in_queue_order.windows(2).filter(|pair| pair[0] > pair[1]).count();
    println!("all were served {elapsed:.1?} after the restart, {overtaken} of them out of order");
    join_all(clients.iter().map(Client::close)).await;
    Ok(())
}

/// Measures memory per lock name. A key expires about a minute after its last lease.
async fn names() -> Result {
    const NAMES: usize = 1_000_000;
    let server = Server::start();
    // A pod's name makes a ticket longer than the 64 bytes that a compact hash allows.
    let connect = Client::connect(server.url()).name("checkout-service-7d9f8b6c5d-x2k4q-1");
    let client = connect.lease(Duration::from_secs(1)).await?;
    let (server_before, client_before) = (server_memory(&server), resident_memory()?);
    let started = Instant::now();
    for batch in 0..NAMES / 1000 {
        let use_once = async |n: usize| {
            let guard = client.lock(format!("{batch}:{n}")).await?;
            guard.unlock().await.map_err(anyhow::Error::from)
        };
        try_join_all((0..1000).map(use_once)).await?;
    }
    println!(
        "{NAMES} names used once in {:.0?}: {:.0} bytes each on the server, {:.0} in the client",
        started.elapsed(),
        (server_memory(&server) - server_before) / NAMES as f64,
        (resident_memory()? - client_before) / NAMES as f64,
    );
    // The epoch's key stays.
    while server.connection().ok(&["DBSIZE"]).int() > 1 {
        sleep(Duration::from_secs(1)).await;
    }
    println!(
        "server memory growth after all keys expired: {:.1} MB",
        (server_memory(&server) - server_before) / 1e6
    );
    Ok(())
}

fn server_memory(server: &Server) -> f64 {
    let info = server.connection().ok(&["INFO", "memory"]).text();
    let bytes = info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse().ok());
    bytes.expect("INFO should report used_memory")
}

/// Returns the resident set size of this process, in bytes.
fn resident_memory() -> Result<f64> {
    let pages = std::fs::read_to_string("/proc/self/statm")?;
    Ok(pages.split(' ').nth(1).unwrap_or_default().parse::<f64>()? * 4096.0)
}
