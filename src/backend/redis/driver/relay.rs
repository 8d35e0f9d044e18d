//! Empties a bounded broadcast channel into an unbounded queue, from within each `send`.
//!
//! fred delivers messages through a broadcast channel, and can send thousands without yielding. A
//! task that reads the channel would fall behind, unless the channel were huge. But fred gives the
//! same capacity to seven other channels, and tokio allocates all of their slots at once.
//!
//! So the reader is not a task. Its waker polls it on the spot, on the sender's thread. That is
//! allowed because tokio releases the channel's locks before it calls a waker.

use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Wake, Waker};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
use tokio::sync::{broadcast, mpsc};
use tokio::task::unconstrained;

use crate::sync::MutexExt;

type Reader = Mutex<Fuse<BoxFuture<'static, ()>>>;

pub struct Relay<T> {
    queue: mpsc::UnboundedReceiver<T>,
    _reader: Arc<Reader>,
}

/// Weak, because the reader owns the receiver, which owns this waker.
struct PollOnWake(Weak<Reader>);

impl<T: Clone + Send + 'static> Relay<T> {
    pub fn new(mut source: broadcast::Receiver<T>) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        // Unconstrained, or the sender's exhausted budget would postpone the read.
        let read = unconstrained(async move {
            while let Ok(item) = source.recv().await {
                let _ = sender.send(item);
            }
        });
        let reader = Arc::new(Mutex::new(read.boxed().fuse()));
        Arc::new(PollOnWake(Arc::downgrade(&reader))).wake();
        Self {
            queue,
            _reader: reader,
        }
    }

    /// Returns the next item, or `None` if the channel has closed or lost one.
    pub async fn next(&mut self) -> Option<T> {
        self.queue.recv().await
    }
}

impl Wake for PollOnWake {
    fn wake(self: Arc<Self>) {
        if let Some(reader) = self.0.upgrade() {
            let waker = Waker::from(self);
            let _ = reader.lock_unpoisoned().poll_unpin(&mut Context::from_waker(&waker));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sender_that_never_yields_loses_nothing() {
        let (sender, receiver) = broadcast::channel(1);
        let mut relay = Relay::new(receiver);
        for number in 0..1000 {
            sender.send(number).unwrap();
        }
        drop(sender);
        for number in 0..1000 {
            assert_eq!(relay.next().await, Some(number));
        }
        assert_eq!(relay.next().await, None);
    }
}
