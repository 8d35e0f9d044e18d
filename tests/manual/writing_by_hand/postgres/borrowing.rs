//! The limits that the page states for handlers that borrow, with real hang-ups.
//!
//! The handler here has no fence, so the number of bookings shows whether the lock has held.

use std::sync::Arc;

use axum::extract::Path;
use axum::middleware::from_fn;
use axum::routing::put;
use support::database::until;
use support::time::with_timeout;
use tokio::sync::Notify;

use super::seats::{routes, serve};
use super::*;
use crate::web_services::deployment::{Deployment, Handlers, Host, ROUTE, hang_up, send, status};

/// Waits for its lock without a `timeout`.
async fn book_unfenced(
    State((client, pool)): State<(Client, Pool)>,
    Path((seat, customer)): Path<(i64, i64)>,
) -> StatusCode {
    let booking = async {
        let guard = client.lock(format!("seat:{seat}")).await?;
        let mut connection = pool.get().await?;
        let transaction = connection.transaction().await?;
        if transaction.query("SELECT FROM booking", &[]).await?.is_empty() {
            let insert = "INSERT INTO booking VALUES ($1, $2)";
            transaction.execute(insert, &[&seat, &customer]).await?;
        }
        transaction.commit().await?;
        guard.unlock().await?;
        Ok(StatusCode::OK)
    };
    booking.await.unwrap_or_else(log_failure)
}

/// A host that has yet to be started.
struct App {
    routes: Router,
    client: Client,
}

impl App {
    async fn new(deployment: &Deployment) -> Result<Self> {
        let client = Client::connect(deployment.redis_url()).await?;
        let state = (
            client.clone(),
            create_pool(&deployment.servers.database_url)?,
        );
        let routes = Router::new().route(ROUTE, put(book_unfenced)).with_state(state);
        Ok(Self { routes, client })
    }

    fn with_plain_spawn(mut self) -> Self {
        let spawn = async |request: Request, next: Next| {
            tokio::spawn(next.run(request)).await.expect("no panic")
        };
        self.routes = self.routes.layer(from_fn(spawn));
        self
    }

    fn with_middleware(mut self) -> Self {
        self.routes = self.routes.layer(from_fn_with_state(TaskTracker::new(), finish_writes));
        self
    }

    /// Adds a timeout layer whose time is up when the test says so.
    fn with_timeout_layer(mut self, elapsed: &Arc<Notify>) -> Self {
        let limit = async |State(elapsed): State<Arc<Notify>>, request: Request, next: Next| {
            tokio::select! {
                response = next.run(request) => response,
                () = elapsed.notified() => StatusCode::REQUEST_TIMEOUT.into_response(),
            }
        };
        self.routes = self.routes.layer(from_fn_with_state(elapsed.clone(), limit));
        self
    }

    async fn serve_as_taught(self) -> Result<Host> {
        serve(self.routes, self.client).await
    }

    /// Adds no layer, and waits for no task.
    async fn serve_as_it_is(self) -> Result<Host> {
        Host::start(async move |listener, stop| {
            axum::serve(listener, self.routes).with_graceful_shutdown(stop).await?;
            self.client.close().await;
            Ok(())
        })
        .await
    }
}

async fn until_queued(observer: &Client) -> Result<()> {
    let is_queued = async || {
        let locks = observer.inspect("seat:7").await?;
        Ok(locks.iter().any(|lock| !lock.waiters.is_empty()))
    };
    until("a request to queue", is_queued).await
}

/// A second customer asks another host while the first booking is still in its `COMMIT`.
async fn assert_books_once(deployment: &Deployment) -> Result<()> {
    // This host gives up after its lock's `timeout`, which gives a release time to arrive.
    let fenced = deployment.host(Handlers::Borrowing).await?;
    assert_eq!(status(&mut send(fenced.port, 2).await?).await?, 503);

    let app = App::new(deployment).await?;
    let (observer, second) = (app.client.clone(), app.serve_as_taught().await?);
    let mut request = send(second.port, 2).await?;
    until_queued(&observer).await?;
    deployment.resume_commits().await?;
    assert_eq!(status(&mut request).await?, 200);
    assert_eq!(deployment.customers().await?, [1]);
    Ok(())
}

async fn assert_books_twice(deployment: &Deployment) -> Result<()> {
    let second = App::new(deployment).await?.serve_as_taught().await?;
    let _request = send(second.port, 2).await?;
    deployment.servers.until_blocked(2).await?;
    deployment.resume_commits().await?;
    let has_both = async || Ok(deployment.customers().await?.len() == 2);
    until("both bookings", has_both).await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn bare_guard_books_twice_after_a_hang_up() -> Result<()> {
    let deployment = Deployment::start().await?;
    let host = App::new(&deployment).await?.serve_as_it_is().await?;
    hang_up(deployment.start_booking(&host, 1).await?).await?;
    assert_books_twice(&deployment).await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn tracked_task_books_once_after_a_hang_up_and_a_stop() -> Result<()> {
    let deployment = Deployment::start().await?;
    let host = App::new(&deployment).await?.serve_as_taught().await?;
    hang_up(deployment.start_booking(&host, 1).await?).await?;
    drop(host.stop);
    assert_books_once(&deployment).await?;
    with_timeout("the host to stop", host.served).await?
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn plain_spawn_books_twice_after_a_hang_up_and_a_stop() -> Result<()> {
    let deployment = Deployment::start().await?;
    let host = App::new(&deployment).await?.with_plain_spawn().serve_as_it_is().await?;
    hang_up(deployment.start_booking(&host, 1).await?).await?;
    drop(host.stop);
    assert_books_twice(&deployment).await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn timeout_layer_after_the_middleware_books_once() -> Result<()> {
    let (deployment, elapsed) = (Deployment::start().await?, Arc::default());
    let app = App::new(&deployment).await?.with_middleware().with_timeout_layer(&elapsed);
    let host = app.serve_as_it_is().await?;
    let mut request = deployment.start_booking(&host, 1).await?;
    elapsed.notify_one();
    assert_eq!(status(&mut request).await?, 408);
    assert_books_once(&deployment).await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn timeout_layer_before_the_middleware_books_twice() -> Result<()> {
    let (deployment, elapsed) = (Deployment::start().await?, Arc::default());
    let app = App::new(&deployment).await?.with_timeout_layer(&elapsed);
    let host = app.serve_as_taught().await?;
    let mut request = deployment.start_booking(&host, 1).await?;
    elapsed.notify_one();
    assert_eq!(status(&mut request).await?, 408);
    assert_books_twice(&deployment).await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn abandoned_request_keeps_waiting_and_then_writes() -> Result<()> {
    let deployment = Deployment::start().await?;
    deployment.resume_commits().await?;
    let other = Client::connect(deployment.redis_url()).await?;
    let holder = other.lock("seat:7").await?;
    let host = App::new(&deployment).await?.serve_as_taught().await?;
    let request = send(host.port, 1).await?;
    until_queued(&other).await?;
    hang_up(request).await?;

    holder.unlock().await?;
    drop(host.stop);
    with_timeout("the host to stop", host.served).await??;
    assert_eq!(deployment.customers().await?, [1]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn lock_timeout_ends_an_abandoned_request() -> Result<()> {
    let deployment = Deployment::start().await?;
    let other = Client::connect(deployment.redis_url()).await?;
    let _holder = other.lock("seat:7").await?;
    let client = Client::connect(deployment.redis_url()).await?;
    let pool = create_pool(&deployment.servers.database_url)?;
    let started = Arc::new(Notify::new());
    let report = async |State(started): State<Arc<Notify>>, request: Request, next: Next| {
        started.notify_one();
        next.run(request).await
    };
    let routes = routes(client.clone(), pool).layer(from_fn_with_state(started.clone(), report));
    let host = serve(routes, client).await?;
    let request = send(host.port, 1).await?;
    with_timeout("the request to start", started.notified()).await;
    drop((request, host.stop));

    with_timeout("the host to stop", host.served).await??;
    assert!(deployment.customers().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn panic_is_answered_with_500_and_releases_the_guard() -> Result<()> {
    async fn book(State(client): State<Client>) -> StatusCode {
        let _guard = client.lock("seat:7").await;
        panic!("a bug in the handler");
    }

    let client = Client::connect("memory://").await?;
    let routes = Router::new().route(ROUTE, put(book)).with_state(client.clone());
    let host = serve(routes, client).await?;
    for customer in [1, 2] {
        assert_eq!(status(&mut send(host.port, customer).await?).await?, 500);
    }
    Ok(())
}
