//! How many functions that lock can be nested above a query, under `tokio::spawn`.
//!
//! The types of our futures count towards rustc's recursion limit, so a regression is a compiler error
//! here. This crate must therefore keep the default limit. `src/locks/work.rs` explains the technique.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use anyhow::Result;
use lockwright::{Cache, Client, Lock};
use sqlx::PgPool;

struct App {
    lock: Lock,
    cache: Cache<()>,
    /// Only the type of the query matters, so the test runs without a database.
    pool: Option<PgPool>,
    queries: AtomicUsize,
}

async fn query(app: &App) -> Result<()> {
    if let Some(pool) = &app.pool {
        sqlx::query("UPDATE t SET n = 1").execute(pool).await?;
    }
    app.queries.fetch_add(1, SeqCst);
    Ok(())
}

/// Defines each of the listed functions but the last, with a body in which `$inner` is the next one.
macro_rules! nest {
    ([$last:ident] $($body:tt)*) => {};
    ([$outer:ident $next:ident $($rest:ident)*] |$app:ident, $inner:ident| $body:expr) => {
        pub async fn $outer($app: &App) -> Result<()> {
            use self::$next as $inner;
            $body
        }
        nest!([$next $($rest)*] |$app, $inner| $body);
    };
}

mod direct {
    use super::{App, Result, query};

    nest!([nine eight seven six five four three two one query] |app, inner| {
        app.lock.call(async |_| inner(app).await).await
    });
}

mod with_helpers {
    use super::{App, Result, query};

    nest!([six five four three two one query] |app, inner| {
        async fn first_helper(app: &App) -> Result<()> {
            second_helper(app).await
        }
        async fn second_helper(app: &App) -> Result<()> {
            app.lock.call(async |_| inner(app).await).await
        }
        first_helper(app).await
    });
}

#[tokio::test]
async fn nine_calls_nest_or_six_with_helpers() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let app = App {
        lock: client.lock("a"),
        cache: client.cache("c", 1),
        pool: None,
        queries: AtomicUsize::new(0),
    };
    let app = tokio::spawn(async { direct::nine(&app).await.map(|()| app) }).await??;
    let app = tokio::spawn(async { with_helpers::six(&app).await.map(|()| app) }).await??;
    assert_eq!(app.queries.into_inner(), 2);
    Ok(())
}

/// Requires that nine nested functions with this body are `Send`.
macro_rules! nine_levels {
    ($module:ident, |$app:ident, $inner:ident| $body:expr) => {
        #[allow(dead_code, reason = "compiling it is the test")]
        mod $module {
            use super::{App, Result, query};

            nest!([nine eight seven six five four three two one query] |$app, $inner| $body);

            fn spawn(app: App) {
                tokio::spawn(async move { nine(&app).await });
            }
        }
    };
}

nine_levels!(guard_call, |app, inner| {
    app.lock.lock().await?.call(async |_| inner(app).await).await
});
nine_levels!(guard_with, |app, inner| {
    app.lock.lock().await?.with(async |_| inner(app).await).await?
});
nine_levels!(call_once, |app, inner| {
    app.lock
        .call_once(std::time::SystemTime::now(), async |_| inner(app).await)
        .await
        .map(drop)
});
nine_levels!(cache_get, |app, inner| {
    app.cache.get("k", inner(app)).await.map(drop)
});
