//! What runs the code under a guard. Only the deadlock warnings depend on it.

use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::sleep;

use crate::engine::session::ticket::User;
use crate::sync::atomic::{AtomicU64, Ordering::SeqCst};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub enum Runner {
    /// A bare guard, which this task acquired. It may have moved since.
    Task(User),
    /// The future of a call that has suspended at least once.
    Future(Weak<PollCheck>),
    /// Work on a thread or in a task of its own, which continues without its caller being polled.
    Blocking,
}

/// Finds out whether the future of a call is still being polled.
pub struct PollCheck {
    pub user: User,
    waker: AtomicWaker,
    polls: AtomicU64,
}

impl Runner {
    pub fn current() -> Self {
        Self::Task(User::current())
    }
}

impl PollCheck {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            user: User::current(),
            waker: AtomicWaker::new(),
            polls: AtomicU64::new(0),
        })
    }

    pub fn on_poll(&self, waker: &Waker) {
        self.waker.register(waker);
        self.polls.fetch_add(1, SeqCst);
    }

    /// Wakes the future, and returns whether it is left unpolled although its task runs. The caller
    /// must be in the same task.
    pub async fn is_suspended(&self) -> bool {
        let polls = self.polls.load(SeqCst);
        self.waker.wake();
        // Twice, because a late task may poll the caller first.
        for _ in 0..2 {
            sleep(CHECK_INTERVAL).await;
        }
        self.polls.load(SeqCst) == polls
    }
}
