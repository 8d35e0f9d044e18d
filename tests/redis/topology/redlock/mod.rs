//! Redlock: a lock is held while a majority of independent servers grants it.

mod holders;
mod listing;
mod revocation;
mod second_holds;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use client_support::clients::{wait_for_all_servers, wait_for_waiters, wait_until_no_locks};
use futures_util::future::try_join_all;
use lockwright::{Client, ConnectError, LockError, LossReason, Owner};
use support::progress::count_reaches;
use support::proxy::{Direction, Fault, Proxy};
use support::redlock::{aged_proxy, voting_order};
use support::server::Server;
use support::time::{TEST_TIMEOUT, eventually, time_without_stalls, with_timeout, within};
use tokio::runtime::Builder;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::{MILLI, Result, SECOND};

/// For servers that have to be up for one lease. A vote is then valid for less than a second.
const SHORT_LEASE: Duration = Duration::from_secs(2);
/// For tests that wait until a vote or a hold would have expired.
const MEDIUM_LEASE: Duration = Duration::from_secs(6);
const LEASE: Duration = Duration::from_secs(30);

fn url(ports: impl IntoIterator<Item = u16>, lease: Duration) -> String {
    let hosts: Vec<_> = ports.into_iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("redlock://{}?lease={lease:?}", hosts.join(","))
}

/// Starts three servers that can vote and `N` clients. Each client has a proxy per server, listed
/// in the order in which the client contacts them.
async fn start_quorum<const N: usize>(
    lease: Duration,
) -> Result<([Server; 3], [[Proxy; 3]; N], [Client; N])> {
    let servers: [Server; 3] = std::array::from_fn(|_| Server::start());

    let proxies: [[Proxy; 3]; N] = std::array::from_fn(|_| {
        loop {
            let proxies = servers.each_ref().map(aged_proxy);
            if proxies.is_sorted_by_key(voting_order) {
                break proxies;
            }
        }
    });
    let connect = |proxies: &[Proxy; 3]| {
        Client::connect(url(proxies.each_ref().map(Proxy::port), lease)).into_future()
    };
    let clients = try_join_all(proxies.each_ref().map(connect)).await?;
    // A hold without a spare vote tolerates no failure.
    try_join_all(clients.iter().map(wait_for_all_servers)).await?;
    Ok((
        servers,
        proxies,
        clients.try_into().expect("exactly N clients"),
    ))
}

/// Whether the server has been up for the short lease, not counting the partial first second.
fn can_vote(server: &Server) -> bool {
    let info = server.connection().ok(&["INFO", "server"]).text();
    let uptime = info.lines().find_map(|line| line.strip_prefix("uptime_in_seconds:"));
    uptime
        .expect("INFO reports the uptime")
        .trim()
        .parse::<u64>()
        .expect("the uptime is an integer")
        > 2
}

/// Whether no lock on `server` has a holder.
fn is_free(server: &Server) -> bool {
    let mut connection = server.connection();
    let keys = connection.ok(&["KEYS", "*}"]).strings();
    keys.iter().all(|key| connection.ok(&["HLEN", key]).int() <= 1)
}

/// The number of waiters for the lock `a` on `server`.
fn queue_length(server: &Server) -> i64 {
    server.connection().ok(&["LLEN", "lockwright:{a}:queue"]).int()
}

fn partition(proxy: &Proxy) {
    proxy.refuse(true);
    proxy.disconnect();
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn quorum_behaves_like_a_single_server() -> Result {
    let (_servers, _proxies, [one, other]) = start_quorum(LEASE).await?;
    let guard = one.lock("a").await?;
    assert!(other.lock("a").try_lock().await?.is_none());
    let next = tokio::spawn(other.fair_lock("a").lock());
    wait_for_waiters(&one, "a", 1).await;
    assert_eq!(one.inspect("*").await?[0].holders.len(), 1);
    let token = guard.token();
    guard.unlock().await?;
    let next = with_timeout("the lock", next).await??;
    assert!(next.token() > token);
    let kept_at = Instant::now();
    next.keep_for(SECOND).await?;
    let guard = with_timeout("the lock", one.lock("a").lock()).await?;
    assert!(kept_at.elapsed() > 900 * MILLI);
    guard.unlock().await?;

    let (reader, other_reader) = (
        one.rw_lock("b").read().await?,
        other.rw_lock("b").read().await?,
    );
    assert!(one.rw_lock("b").write().try_lock().await?.is_none());
    drop((reader, other_reader));
    let owner = Owner::new();
    let outer = owner.scope(one.lock("b")).await?;
    assert_eq!(owner.scope(other.lock("b")).await?.token(), outer.token());
    one.force_release(&other.inspect("b").await?[0]).await?;
    with_timeout("the loss notification", outer.lost()).await;

    // A majority cannot enforce permit counts or fenced values.
    assert!(matches!(
        one.semaphore("c", 2).await,
        Err(LockError::Refused(_))
    ));
    assert!(matches!(
        one.fenced("c").peek().await,
        Err(LockError::Refused(_))
    ));
    assert!(one.semaphore("c", 1).try_lock().await?.is_some());
    wait_until_no_locks(&one).await;
    for hosts in ["a,b", "a,b,a", "a"] {
        let refused = Client::connect(format!("redlock://{hosts}")).await;
        assert!(matches!(refused, Err(ConnectError::Invalid(_))), "{hosts}");
    }
    Ok(())
}

/// A failing minority affects neither availability nor mutual exclusion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn tolerates_two_of_five_servers_failing() -> Result {
    let mut servers: [Server; 5] = std::array::from_fn(|_| Server::start());
    let proxies = servers.each_ref().map(|server| Proxy::to(server.port()));
    let url = url(proxies.each_ref().map(Proxy::port), SHORT_LEASE) + "&unavailable_after=20s";
    let clients = try_join_all((0..3).map(|_| Client::connect(&url).into_future())).await?;
    let sections = Mutex::new(Vec::new());
    let section_count = || sections.lock().unwrap().len();
    let stop = AtomicBool::new(false);
    let contend = async |number: usize| {
        let lock = clients[number % 3].lock("a");
        while !stop.load(SeqCst) {
            let guard = lock.lock().await?;
            let start = Instant::now();
            let expiry = start + guard.remaining();
            sleep(MILLI).await;
            let end = Instant::now();
            // A stall of the machine can outlast the lease. No fault of a server may end it early.
            if end < expiry {
                sections.lock().unwrap().push((start..end, guard.token()));
            }
            let loss = guard.loss_reason();
            let released = guard.unlock().await;
            let left = expiry - Instant::now();
            assert!(
                released.is_ok() || loss == Some(LossReason::Expired) || left.is_zero(),
                "lost {left:?} early: {loss:?}, {released:?}"
            );
        }
        anyhow::Ok(())
    };
    let assert_progress = async |phase: &str| {
        let (started, target) = (Instant::now(), section_count() + 30);
        count_reaches(phase, target + 1, async || section_count()).await;
        println!("{phase}: {:?}", started.elapsed());
    };
    let faults = async {
        assert_progress("progress with all servers healthy").await;
        (0..2).for_each(|number| servers[number].kill());
        assert_progress("progress with two servers down").await;
        (0..2).for_each(|number| servers[number].restart());
        assert_progress("progress after two servers restarted empty").await;
        eventually("the servers to become eligible", || {
            servers[..2].iter().all(can_vote)
        })
        .await;
        proxies[0].delay(100 * MILLI);
        servers[3].connection().ok(&["CONFIG", "SET", "maxmemory", "1"]);
        assert_progress("progress with one server slow and one out of memory").await;
        proxies[0].delay(Duration::ZERO);
        servers[3].connection().ok(&["CONFIG", "SET", "maxmemory", "0"]);
        servers[1].signal("STOP");
        proxies[2].black_hole(Direction::ToClient);
        assert_progress("progress with one server paused and one dropping replies").await;
        servers[1].signal("CONT");
        proxies[2].heal();
        assert_progress("progress after recovery").await;
        stop.store(true, SeqCst);
        Ok(())
    };
    tokio::try_join!(try_join_all((0..9).map(contend)), faults)?;
    for pair in sections.into_inner()?.windows(2) {
        let [(first, first_token), (second, second_token)] = pair else {
            unreachable!()
        };
        assert!(first.end <= second.start, "mutual exclusion violated");
        assert!(first_token < second_token, "tokens should increase");
    }
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

/// The holder has votes from servers 0 and 1. Server 0 restarts empty, so a competitor could
/// otherwise form a second majority with server 2.
#[tokio::test]
#[ignore = "needs Redis"]
async fn restarted_server_cannot_vote_for_one_lease() -> Result {
    let mut servers: [Server; 3] = std::array::from_fn(|_| Server::start());
    let proxies = || servers.each_ref().map(aged_proxy);
    let (proxies, other_proxies) = (proxies(), proxies());
    let (holder, other) = (
        url(proxies.each_ref().map(Proxy::port), MEDIUM_LEASE),
        url(other_proxies.each_ref().map(Proxy::port), MEDIUM_LEASE),
    );
    proxies[2].refuse(true);
    other_proxies[1].refuse(true);
    let (holder, other) = tokio::try_join!(
        Client::connect(holder),
        Client::connect(other).unavailable_after(TEST_TIMEOUT)
    )?;
    let guard = holder.lock("a").await?;
    proxies.iter().for_each(|proxy| proxy.black_hole(Direction::ToServer)); // prevent renewal
    other_proxies[0].fake_uptime(false);
    servers[0].restart();
    let next = with_timeout("the lock", other.lock("a").lock()).await?;
    assert!(!guard.is_held(), "mutual exclusion violated");
    assert!(next.token() > guard.token());
    next.unlock().await?;
    Ok(())
}

/// The competitor reaches only the restarted server, which can vote again, and one other.
#[tokio::test]
#[ignore = "needs Redis"]
async fn kept_lock_survives_a_server_restart() -> Result {
    let (mut servers, proxies, [one, other]) = start_quorum(LEASE).await?;
    one.lock("a").await?.keep_for(600 * SECOND).await?;
    servers[0].restart();

    partition(&proxies[1][1]);
    with_timeout("a quorum of two servers", async {
        while !matches!(other.lock("b").try_lock().await, Ok(Some(_))) {
            sleep(MILLI).await;
        }
    })
    .await;
    assert!(
        other.lock("a").try_lock().await?.is_none(),
        "mutual exclusion violated"
    );
    Ok(())
}

/// One server is unreachable at the moment of cancellation.
#[tokio::test]
#[ignore = "needs Redis"]
async fn cancelled_keep_for_is_undone_on_every_server() -> Result {
    let (servers, proxies, [one, other]) = start_quorum(LEASE).await?;
    let guard = one.lock("a").await?;
    proxies[0].iter().for_each(|proxy| proxy.black_hole(Direction::ToClient));
    let mut keep = Box::pin(guard.keep_for(3600 * SECOND));
    assert!(timeout(100 * MILLI, &mut keep).await.is_err());
    partition(&proxies[0][0]);
    eventually("the connection to close", || {
        servers[0].clients().len() == 1
    })
    .await;
    drop(keep);
    proxies[0][1..].iter().for_each(Proxy::heal);
    eventually("the release", || servers[1..].iter().all(is_free)).await;
    proxies[0][0].heal();
    with_timeout("the lock", other.lock("a").lock()).await?.unlock().await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn minority_client_does_not_block_others() -> Result {
    let (_servers, proxies, [one, isolated]) = start_quorum(LEASE).await?;
    proxies[1][1..].iter().for_each(partition);
    with_timeout("the partition to take effect", async {
        while isolated.lock("b").try_lock().await.is_ok() {
            sleep(MILLI).await;
        }
    })
    .await;
    let attempts = tokio::spawn(async move {
        loop {
            let _ = isolated.lock("a").lock().await;
        }
    });
    for _ in 0..100 {
        assert!(
            one.lock("a").try_lock().await?.is_some(),
            "a client without a quorum should not block the lock"
        );
        sleep(MILLI).await;
    }
    attempts.abort();
    Ok(())
}

/// The release reaches the servers at different times while the holder keeps renewing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn force_release_wins_against_renewal() -> Result {
    let (servers, proxies, [one, operator]) = start_quorum(LEASE).await?;
    let guard = one.lock("a").await?;
    eventually("the third vote", || !servers.iter().any(is_free)).await;
    proxies[1][1].delay(20 * MILLI);
    proxies[1][2].delay(40 * MILLI);
    operator.force_release(&operator.inspect("a").await?[0]).await?;
    with_timeout("the loss notification", guard.lost()).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn waiters_miss_no_wakeups() -> Result {
    let (_servers, _proxies, clients) = start_quorum::<3>(LEASE).await?;
    let late = try_join_all(clients.iter().enumerate().map(async |(number, client)| {
        let mut late = 0;
        for _ in 0..60 {
            let lock = if number == 0 {
                client.lock("a")
            } else {
                client.rw_lock("a").read()
            };
            let (guard, waited) = time_without_stalls(lock.lock()).await;
            guard?.unlock().await?;
            late += usize::from(waited > SECOND);
        }
        anyhow::Ok(late)
    }))
    .await?;
    assert!(
        late.iter().sum::<usize>() <= 2,
        "{late:?} of 60 acquisitions per client fell back to polling"
    );
    Ok(())
}

/// A renewal that is in flight during the release must not reacquire the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn renewal_does_not_resurrect_a_released_lock() -> Result {
    let (servers, proxies, [one]) = start_quorum(SHORT_LEASE).await?;
    proxies[0].iter().for_each(|proxy| proxy.delay(5 * MILLI));
    // A vote times out after a fifth of the lease, which a slow machine can need for a large burst.
    let turns = Semaphore::new(10);
    try_join_all((0..300).map(async |name: u32| {
        let turn = turns.acquire().await?;
        let guard = one.lock(name.to_string()).await?;
        drop(turn);
        sleep(SECOND.mul_f64(0.5 + fastrand::f64())).await;
        let _ = guard.unlock().await; // may have expired under load, but must be freed either way
        anyhow::Ok(())
    }))
    .await?;
    eventually("all locks to be released", || servers.iter().all(is_free)).await;
    Ok(())
}

/// Each scenario has one thread, so that no background renewal runs between the grant and the
/// fault. They cannot share it, because starting a server would delay the others' renewals.
#[test]
#[ignore = "needs Redis"]
fn minority_failure_just_after_a_grant_loses_nothing() -> Result {
    let scenario = async |fault: &str, victim: usize| {
        let (mut servers, proxies, [holder, other]) = start_quorum(MEDIUM_LEASE).await?;
        proxies.iter().for_each(|proxies| proxies[victim].fake_uptime(false));
        let guard = holder.lock("a").await?;
        match fault {
            "kill" | "restart" => servers[victim].kill(),
            command => drop(servers[victim].connection().ok(&[command])),
        }
        // Starting a server can take longer than a vote lasts, so it must not block the renewal.
        let restarts = fault == "restart";
        let _servers = spawn_blocking(move || {
            if restarts {
                servers[victim].restart();
            }
            servers
        })
        .await?;
        // More than a lease, so that a restarted server can also vote again.
        let rival = other.lock("a").try_lock_for(MEDIUM_LEASE + 3 * SECOND).await?;
        assert!(
            rival.is_none() && guard.is_held(),
            "{fault} on server {victim}: {rival:?}, {:?}",
            guard.loss_reason()
        );
        other.force_release(&other.inspect("a").await?[0]).await?;
        with_timeout("the loss notification", guard.lost()).await;
        anyhow::Ok(())
    };
    let run = |fault, victim| {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(scenario(fault, victim))
    };
    std::thread::scope(|scope| {
        ["FLUSHALL", "kill", "restart"]
            .map(|fault| [0, 1, 2].map(|victim| scope.spawn(move || run(fault, victim))))
            .into_iter()
            .flatten()
            .try_for_each(|thread| thread.join().expect("the scenario should not panic"))
    })
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn one_server_under_two_addresses_has_one_vote() -> Result {
    let mut servers = [(); 2].map(|()| Server::start());
    let proxies = [0, 0, 1].map(|index| aged_proxy(&servers[index]));
    let url = url(proxies.each_ref().map(Proxy::port), LEASE);
    let client = Client::connect(url).await?;
    client.lock("a").await?.unlock().await?;
    servers[1].kill();
    let result = client.lock("a").try_lock().await;
    assert!(
        matches!(result, Err(LockError::Unavailable(_))),
        "{result:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn split_vote_with_an_owner_resolves() -> Result {
    let (servers, proxies, [holder, with_owner, plain]) = start_quorum(MEDIUM_LEASE).await?;
    proxies.iter().for_each(|proxies| partition(&proxies[0]));
    let guard = holder.lock("a").await?;
    let cycle = async |client: Client| anyhow::Ok(client.lock("a").await?.unlock().await?);
    let first = tokio::spawn(async move { Owner::new().scope(cycle(with_owner)).await });
    eventually("the first waiter", || queue_length(&servers[1]) == 1).await;
    let second = tokio::spawn(cycle(plain));
    eventually("the second waiter", || queue_length(&servers[1]) == 2).await;

    // The second waiter gets the first server's vote, and the first waiter the second server's.
    proxies[2][0].refuse(false);
    eventually("the vote", || !is_free(&servers[0])).await;
    proxies[1][0].refuse(false);
    eventually("the owner to queue", || queue_length(&servers[0]) == 1).await;
    guard.unlock().await?;
    with_timeout("the first waiter's lock", first).await??;
    with_timeout("the second waiter's lock", second).await?
}

/// The holder has a bare majority, and one of its servers misses the first attempt to re-enter.
#[tokio::test]
#[ignore = "needs Redis"]
async fn owner_that_queued_behind_a_vote_still_reenters() -> Result {
    let (servers, proxies, [client, other]) = start_quorum(LEASE).await?;
    partition(&proxies[0][0]);
    let owner = Owner::new();
    let outer = owner.scope(client.lock("a")).await?;
    let _waiter = tokio::spawn(other.lock("a").lock());
    eventually("the waiter's vote", || !is_free(&servers[0])).await;
    let connections = proxies[0][0].connections();
    proxies[0][0].refuse(false);
    eventually("a reconnect", || proxies[0][0].connections() > connections).await;
    sleep(200 * MILLI).await; // the handshake has no observable end

    proxies[0][2].inject("enter", Fault::TruncateReply(0), 1);
    // A guard with a deadline needs a hold of its own.
    let inner = owner.scope(client.lock("a").max_hold(60 * SECOND).lock());
    with_timeout("the re-entry", inner).await?.unlock().await?;
    Ok(outer.unlock().await?)
}

/// Waits until every server has renewed its vote for `name` to the full lease.
async fn wait_for_full_lease(servers: &[Server], name: &str) -> Result {
    for server in servers {
        let observer = Client::connect(server.url()).await?;
        with_timeout("the full lease", async {
            loop {
                let locks = observer.inspect(name).await?;
                let mut holders = locks.iter().flat_map(|lock| &lock.holders);
                if holders.any(|holder| holder.left > Some(LEASE / 2)) {
                    return anyhow::Ok(());
                }
                sleep(10 * MILLI).await;
            }
        })
        .await?;
    }
    Ok(())
}

/// The holder cannot reach one server, where its holds therefore remain for a lease.
#[tokio::test]
#[ignore = "needs Redis"]
async fn hold_that_remains_on_a_minority_does_not_block_others() -> Result {
    let scenario = async |unreachable: usize| {
        let (servers, proxies, [holder, other]) = start_quorum(LEASE).await?;
        let guards = [holder.lock("a").await?, holder.rw_lock("b").read().await?];
        for name in ["a", "b"] {
            wait_for_full_lease(&servers, name).await?;
        }
        partition(&proxies[0][unreachable]);
        let token = guards[0].token();
        try_join_all(guards.map(|guard| guard.unlock())).await?;

        let both = try_join_all([other.lock("a").lock(), other.rw_lock("b").write().lock()]);
        let guards = within(LEASE / 2, both).await?;
        assert!(guards[0].token() > token);
        assert!(holder.lock("a").try_lock().await?.is_none());
        try_join_all(guards.into_iter().map(|guard| guard.unlock())).await?;
        anyhow::Ok(())
    };
    try_join_all([0, 1].map(scenario)).await?;
    Ok(())
}
