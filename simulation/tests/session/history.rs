//! Sets up one history, injects connection and server faults, and checks the final state.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use simulation::database::Keys;
use tokio::time::{sleep, timeout};

use crate::checker::Checker;
use crate::engine::{IdlePolicy, LockTable, MIN_WINDOW, Session, SessionConfig};
use crate::epochs::Hosting;
use crate::node::{Node, SENTINEL};
use crate::quorum::Quorum;
use crate::workload::Worker;
use crate::{MILLI, SECOND, one_in, pick, transport, up_to};

/// Returns the number of critical sections that ran. Panics on a violation.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn run(seed: u64, node_count: usize, script: &str) -> u64 {
    fastrand::seed(seed);
    run_on((0..node_count).map(|_| Node::new(script)).collect()).await
}

/// The same on one server that keeps losing its data. Every client returns within the gate.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn run_with_losses(seed: u64) -> u64 {
    fastrand::seed(seed);
    run_on(vec![Node::with_epochs(
        SENTINEL.capabilities(),
        Hosting::default(),
    )])
    .await
}

async fn run_on(nodes: Vec<Arc<Node>>) -> u64 {
    let shortest_lease = if nodes.len() == 1 { 2 } else { 6 };
    let lease = pick(&[shortest_lease, 6, 30]) * SECOND;
    let clients: Vec<_> =
        (0..fastrand::usize(2..=4)).map(|index| connect(&nodes, index, lease)).collect();

    let checker = Arc::new(Mutex::new(Checker::default()));
    let mut tasks = Vec::new();
    for client in &clients {
        let worker = Worker::new(client.clone(), checker.clone());
        for _ in 0..fastrand::usize(1..=5) {
            tasks.push(tokio::spawn(worker.clone().run()));
        }
    }
    let faults = match nodes[0].epochs {
        Some(_) => tokio::spawn(lose_data(nodes[0].clone(), checker.clone())),
        None => tokio::spawn(inject_faults(nodes.clone(), lease)),
    };
    for task in tasks {
        timeout(1000 * SECOND, task)
            .await
            .expect("a worker never finished")
            .expect("an invariant was violated");
    }
    faults.abort();

    for node in &nodes {
        node.heal();
    }
    for client in &clients {
        client.session.close().await;
    }
    // A delayed call may leave a ticket behind, but it has to expire.
    for node in &nodes {
        assert!(node.server().db.all_keys_expire(), "a key has no expiry");
    }
    checker.lock().unwrap().finish()
}

/// Creates a client, which uses Redlock if there are several nodes.
pub fn connect(nodes: &[Arc<Node>], index: usize, lease: Duration) -> Arc<LockTable> {
    let client_id = format!("c{index}");
    let mut backends: Vec<_> = nodes.iter().map(|node| transport::open(node, &client_id)).collect();
    let backend = match backends.len() {
        1 => backends.remove(0),
        _ => Quorum::open(backends),
    };
    let config = SessionConfig {
        client_id,
        namespace: None,
        lease,
        unavailable_after: 10 * SECOND,
        min_cache_window: MIN_WINDOW,
    };
    let idle_policy = pick(&[IdlePolicy::Retain, IdlePolicy::Release]);
    LockTable::new(Session::start(backend, config), idle_policy)
}

async fn inject_faults(nodes: Vec<Arc<Node>>, lease: Duration) {
    for _ in 0..fastrand::usize(..12) {
        sleep(up_to(3 * SECOND)).await;
        let node = pick(&nodes);
        if nodes.len() > 1 && one_in(4) {
            // Redlock tolerates an empty restart if the server does not vote for one lease.
            node.restart_empty(lease).await;
        } else {
            node.break_one_connection(up_to(pick(&[SECOND / 10, 8 * SECOND]))).await;
        }
    }
}

async fn lose_data(node: Arc<Node>, checker: Arc<Mutex<Checker>>) {
    for _ in 0..fastrand::usize(1..8) {
        sleep(up_to(pick(&[1, 8]) * SECOND)).await;
        let mut snapshot = if one_in(3) {
            Keys::new()
        } else {
            node.snapshot()
        };
        // A pause has no holder and no lease. If a snapshot brought one back, only an operator could end it.
        for entry in snapshot.values_mut() {
            entry.fields.retain(|(name, _)| name != crate::protocol::PAUSE_TICKET);
        }
        sleep(up_to(pick(&[0, 100, 3000]) * MILLI)).await;
        checker.lock().unwrap().on_data_lost();
        if one_in(4) {
            node.flush();
        } else {
            let spread = pick(&[10, 500, 3500]) * MILLI;
            node.restart(snapshot, |_| up_to(spread)).await;
        }
    }
}
