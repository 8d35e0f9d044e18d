//! Running a program's steps inside `with` calls that stay open between the steps.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use lockwright::Guard;
use tokio::sync::{mpsc, oneshot};

type Job = BoxFuture<'static, ()>;

/// A place at which futures run as siblings. Dropping it makes its `with` return.
pub struct Site(mpsc::UnboundedSender<Job>);

impl Site {
    /// Returns a site outside any `with`.
    pub fn top() -> Self {
        let (sender, jobs) = mpsc::unbounded_channel();
        tokio::spawn(serve(jobs));
        Self(sender)
    }

    /// Returns a site inside `guard.with`, which is called at this site.
    pub fn nest(&self, guard: Guard) -> Self {
        let (sender, jobs) = mpsc::unbounded_channel();
        let call = guard.with(|_| serve(jobs)).map(drop);
        self.0.send(call.boxed()).unwrap();
        Self(sender)
    }

    pub async fn run<T: Send + 'static>(&self, job: impl Future<Output = T> + Send + 'static) -> T {
        let (sender, output) = oneshot::channel();
        let job = job.map(|output| drop(sender.send(output)));
        self.0.send(job.boxed()).unwrap();
        output.await.expect("the enclosing `with` was cancelled")
    }

    pub fn is_open(&self) -> bool {
        !self.0.is_closed()
    }
}

async fn serve(mut jobs: mpsc::UnboundedReceiver<Job>) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            job = jobs.recv() => match job {
                Some(job) => running.push(job),
                None => return,
            },
            Some(()) = running.next() => {}
        }
    }
}
