//! Every form of a write or a job that the manual teaches.

use std::collections::HashMap;
use std::future::pending;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use lockwright::{Client, Lock};
use tokio_util::task::TaskTracker;

use super::invoices::{BATCH, Invoices};
use super::{SCENARIO_LIMIT, taught};
use crate::recipes::{jobs, rate, services, triggers};
use crate::scheduled_jobs::stopping;

/// A column of the manual's table.
#[derive(Clone, Copy, PartialEq)]
pub enum Shape {
    OneWrite,
    ShortJob,
    LongJob,
}

/// What a host passes to a form.
#[derive(Clone)]
pub struct Call {
    pub client: Client,
    /// The host waits for these before it closes its client.
    pub tasks: TaskTracker,
    pub invoices: Invoices,
    pub max_hold: Option<Duration>,
}

impl Call {
    fn limited(&self, lock: Lock) -> Lock {
        match self.max_hold {
            Some(limit) => lock.max_hold(limit),
            None => lock,
        }
    }

    fn lock(&self) -> Lock {
        self.limited(self.client.lock("invoices"))
    }

    fn queue(&self) -> Lock {
        self.limited(self.client.fair_lock("jobs"))
    }

    fn pool(&self) -> Lock {
        self.limited(self.client.semaphore("workers", 1).fair())
    }
}

pub struct Form {
    pub name: &'static str,
    pub shape: Shape,
    pub is_scheduled: bool,
    /// Whether the caller supplies the lock, and so can set `max_hold`.
    pub takes_lock: bool,
    /// Where the second host waits. Without one, the form gives up, and that host calls repeatedly.
    pub queue: Option<&'static str>,
    /// The size of that queue's semaphore, if it has more than one permit.
    pub permits: Option<u32>,
    /// Whether the second host holds another lock in an enclosing call while it waits.
    pub waits_under_lock: bool,
    /// Whether the request after the work is the release that leaves a receipt on Redis.
    pub leaves_receipt: bool,
    /// How long the lock is kept after the work. A retry that comes later finds it gone.
    pub kept_for: Option<Duration>,
    pub run: Rc<dyn Fn(Call) -> LocalBoxFuture<'static, Result<()>>>,
}

impl Form {
    fn new<F>(name: &'static str, shape: Shape, run: fn(Call) -> F) -> Self
    where
        F: Future<Output = Result<()>> + 'static,
    {
        Self {
            name,
            shape,
            is_scheduled: shape == Shape::ShortJob,
            takes_lock: false,
            queue: None,
            permits: None,
            waits_under_lock: false,
            leaves_receipt: false,
            kept_for: None,
            run: Rc::new(move |call| run(call).boxed_local()),
        }
    }

    fn waits_for(mut self, name: &'static str) -> Self {
        self.queue = Some(name);
        self
    }

    fn permits(mut self, permits: u32) -> Self {
        self.permits = Some(permits);
        self
    }

    fn waits_under_lock(mut self) -> Self {
        self.waits_under_lock = true;
        self
    }

    fn leaves_receipt(mut self) -> Self {
        self.leaves_receipt = true;
        self
    }

    fn kept_for(mut self, time: Duration) -> Self {
        self.kept_for = Some(time);
        self
    }

    fn takes_lock(mut self) -> Self {
        self.takes_lock = true;
        self
    }

    fn scheduled(mut self) -> Self {
        self.is_scheduled = true;
        self
    }

    /// Returns the number of invoices to send.
    pub fn size(&self) -> usize {
        match self.shape {
            Shape::OneWrite => 1,
            Shape::ShortJob | Shape::LongJob => BATCH,
        }
    }
}

pub fn slot() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_700_000_000)
}

pub fn taught() -> Vec<Form> {
    [
        writes_in_guides(),
        writes_in_recipes(),
        short_jobs(),
        long_jobs(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The guard of "Handlers that borrow". `writing_by_hand` runs that section's own code, on axum.
async fn write_under_guard(call: &Call) -> Result<()> {
    let guard = call.lock().timeout(Duration::from_secs(2)).fail_fast().await?;
    call.invoices.clone().job().await?;
    Ok(guard.unlock().await?)
}

fn writes_in_guides() -> Vec<Form> {
    use Shape::OneWrite;
    vec![
        Form::new("handler", OneWrite, |call| async move {
            let guard = call.lock().timeout(Duration::from_secs(2)).fail_fast().await?;
            guard.call_to_completion(|_| call.invoices.job()).await
        })
        .takes_lock()
        .leaves_receipt(),
        Form::new("handler that borrows", OneWrite, |call| async move {
            let tasks = call.tasks.clone();
            tasks.spawn(async move { write_under_guard(&call).await }).await?
        })
        .takes_lock(),
        Form::new("in order", OneWrite, |call| async move {
            taught::run_in_turn(&call.client, 7, SCENARIO_LIMIT, call.invoices.job()).await
        })
        .waits_for("jobs")
        .leaves_receipt(),
        Form::new("fenced job in a pool", OneWrite, |call| async move {
            taught::run_in_pool(&call.client, 7, SCENARIO_LIMIT, |_| call.invoices.job()).await
        })
        .waits_for("parcel:7"),
        Form::new("write and then read", OneWrite, |call| async move {
            let load = async { Ok(String::new()) };
            taught::update_config(&call.client, call.invoices.job(), load).await.map(drop)
        })
        .waits_for("config")
        .leaves_receipt(),
        Form::new("skip if running", OneWrite, |call| async move {
            taught::purge_sessions(&call.client, call.invoices.job()).await
        })
        .leaves_receipt(),
        Form::new("runner in a queue", OneWrite, |call| async move {
            stopping::run(call.queue(), pending::<()>(), call.invoices.job())
                .await
                .map(drop)
        })
        .waits_for("jobs")
        .takes_lock()
        .leaves_receipt(),
        Form::new("runner in a pool", OneWrite, |call| async move {
            stopping::run(call.pool(), pending::<()>(), call.invoices.job()).await.map(drop)
        })
        .waits_for("workers")
        .takes_lock(),
    ]
}

fn writes_in_recipes() -> Vec<Form> {
    use Shape::OneWrite;
    vec![
        Form::new("several resources", OneWrite, |call| async move {
            taught::export(&call.client, 7, call.invoices.job()).await
        })
        .waits_for("tenant:7")
        .permits(2),
        Form::new("tenants", OneWrite, |call| async move {
            taught::run_for(&call.client, 7, call.invoices.job()).await
        })
        .waits_for("tenant:7"),
        Form::new("in order per key", OneWrite, |call| async move {
            let latest = &mut HashMap::new();
            services::spawn_in_order(&call.client, latest, "7", call.invoices.job()).await?
        })
        .waits_for("chat:7"),
        Form::new("urgent", OneWrite, |call| async move {
            jobs::run_urgent(&call.client, call.invoices.job()).await
        })
        .waits_for("jobs"),
        Form::new("bulk", OneWrite, |call| async move {
            jobs::run_bulk(&call.client, call.invoices.job()).await
        })
        .waits_for("jobs:bulk"),
        Form::new("bounded queue", OneWrite, |call| async move {
            services::submit(&call.client, call.invoices.job()).await
        })
        .waits_for("workers")
        .permits(4)
        .waits_under_lock(),
        Form::new("limited rate", OneWrite, |call| async move {
            rate::send_limited(&call.client, call.invoices.job()).await
        })
        .waits_for("partner-api")
        .permits(5)
        .kept_for(Duration::from_secs(1)),
        Form::new("merged triggers", OneWrite, |call| async move {
            triggers::trigger_rebuild(&call.client, call.invoices.job()).await?
        })
        .waits_for("rebuild"),
        Form::new("write lock", OneWrite, |call| async move {
            taught::count_down(&call.client.rw_lock("latch"), call.invoices.job()).await
        })
        .waits_for("latch")
        .leaves_receipt(),
    ]
}

fn short_jobs() -> Vec<Form> {
    use Shape::ShortJob;
    vec![
        Form::new("hourly", ShortJob, |call| async move {
            taught::hourly(&call.client, call.invoices.job()).await
        })
        .waits_for("invoices"),
    ]
}

pub fn long_jobs() -> Vec<Form> {
    use Shape::LongJob;
    vec![
        Form::new("long job on a schedule", LongJob, |call| async move {
            taught::on_schedule(call.lock(), slot(), &call.invoices).await
        })
        .waits_for("invoices")
        .takes_lock()
        .scheduled(),
        Form::new("long job in a queue", LongJob, |call| async move {
            taught::in_queue(call.queue(), &call.invoices).await
        })
        .waits_for("jobs")
        .takes_lock(),
        Form::new("long job in a pool", LongJob, |call| async move {
            taught::in_pool(call.pool(), call.lock(), &call.invoices).await
        })
        .waits_for("invoices")
        .takes_lock(),
        Form::new("long job that skips ticks", LongJob, |call| async move {
            let lock = call.lock();
            if let Some(guard) = lock.try_lock().await? {
                let job = |_| taught::send_unsent(lock.clone(), call.invoices.clone());
                guard.call(|_| lock.call_once(slot(), job)).await?;
            }
            Ok(())
        })
        .takes_lock()
        .scheduled(),
    ]
}

/// The handler that borrows, without its middleware.
pub fn bare_guard() -> Form {
    Form::new("bare guard", Shape::OneWrite, |call| async move {
        write_under_guard(&call).await
    })
}

/// The two calls of "Once per schedule slot" in the wrong order, which the checks must reject.
pub fn whole_job_within_call_once(shape: Shape) -> Form {
    let form = Form::new("whole job within call_once", shape, |call| async move {
        let lock = call.lock();
        let job = |_| lock.call_to_completion(|_| call.invoices.job());
        lock.call_once(slot(), job).await.map(drop)
    });
    form.waits_for("invoices").takes_lock().scheduled()
}
