//! Clients in a process that has forked.
//!
//! This target has only one test, because a child inherits the mutexes that other tests' threads
//! hold.

#![cfg(all(unix, feature = "driver"))]

use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::time::Duration;
use std::{process, thread};

use fork::Fork;
use lockwright::{Client, LockError, block_on};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use support::server::Server;
use tokio::runtime::Runtime;

/// Longer than [`CHILD_TIMEOUT`], so that an expiry cannot pass for a release.
const LEASE: Duration = Duration::from_secs(10 * 60);
const CHILD_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs Redis"]
fn child_can_use_new_clients_and_leaves_its_parents_locks() {
    let server = Server::start();
    let url = server.url();
    let client = connect(&url);
    // Starts both of the library's threads.
    call(&client, "a");
    let mut inherited = Some((block_on(client.lock("parent")).unwrap(), client));
    // Lets the client's thread go idle. The child drops the client, and would wait forever for a
    // mutex that this thread held during the fork.
    thread::sleep(Duration::from_millis(300));

    in_child(|| {
        let (guard, parents_client) = inherited.take().unwrap();
        let refused = block_on(parents_client.lock("a").lock());
        assert!(
            matches!(&refused, Err(LockError::Refused(message)) if message.contains("forked")),
            "{refused:?}"
        );
        let both = block_on(parents_client.lock_all(["a", "b"]).lock());
        assert!(matches!(both, Err(LockError::Refused(_))), "{both:?}");
        let runner = parents_client.lock("a").spawn_loop(LEASE, async |_| anyhow::Ok(false));
        assert!(matches!(runner, Err(LockError::Refused(_))), "{runner:?}");
        block_on(guard.unlock()).unwrap();
        block_on(parents_client.close());
        drop(parents_client);
        let client = connect(&url);
        call(&client, "a");
        assert!(block_on(client.lock("parent").try_lock()).unwrap().is_none());

        // Only the background thread can send this release.
        shut_down_a_runtime_that_holds(&url, "b");
        call(&client, "b");

        in_child(|| call(&connect(&url), "c"));
    });

    let (guard, client) = inherited.unwrap();
    block_on(guard.unlock()).expect("the parent still holds its lock");
    call(&client, "d");
}

fn connect(url: &str) -> Client {
    block_on(Client::connect(url).lease(LEASE)).unwrap()
}

fn call(client: &Client, name: &str) {
    let lock = client.lock(name);
    lock.blocking_call(|_| Ok::<_, LockError>(())).unwrap();
}

fn shut_down_a_runtime_that_holds(url: &str, name: &str) {
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let client = Client::connect(url).lease(LEASE).await.unwrap();
        let guard = client.lock(name).await.unwrap();
        tokio::spawn(async move {
            let _guard = guard;
            pending::<()>().await
        });
    });
}

/// Asserts that `work` returns in a forked child.
fn in_child(work: impl FnOnce()) {
    let Fork::Parent(child) = fork::fork().unwrap() else {
        // Unwinding any further would stop the parent's server.
        let result = catch_unwind(AssertUnwindSafe(work));
        process::exit(result.is_err().into());
    };
    let child = Pid::from_raw(child).unwrap();
    let (sender, exited) = mpsc::channel();
    thread::spawn(move || sender.send(waitpid(Some(child), WaitOptions::empty())));
    let Ok(status) = exited.recv_timeout(CHILD_TIMEOUT) else {
        kill_process(child, Signal::KILL).unwrap();
        panic!("the child hangs");
    };
    let (_, status) = status.unwrap().unwrap();
    assert_eq!(status.exit_status(), Some(0), "the child failed");
}
