//! One service that is written as real ones are, and whose tenants must never share data.
//!
//! It keeps accounts, with axum and sqlx. A middleware puts each request's tenant into a task-local
//! value, and the pool's hooks apply that for row-level security. No query names a tenant, so work that
//! loses the value reads or changes another tenant's rows, or none. Each request has a tracing span, its
//! futures are large, and it passes through several functions that lock.
//!
//! | Module | Has |
//! |---|---|
//! | [`service`] | The schema, the pool, the middleware and the routes |
//! | [`reads`], [`writes`] | One handler for each public way to run work. Add a new method there |
//! | [`checkpoints`] | The means to pause a request within its work, and to make it fail |
//! | [`isolation`] | The tests, with two tenants on two hosts |

/// Defines an enum with a variant for each handler.
macro_rules! ways {
    ($name:ident -> $output:ty { $($variant:ident: $handler:ident,)+ }) => {
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum $name {
            $($variant),+
        }

        impl $name {
            pub const ALL: [Self; [$(Self::$variant),+].len()] = [$(Self::$variant),+];

            pub fn run(self, request: Request) -> BoxFuture<'static, Result<$output>> {
                // A function for each, because one stack frame would have room for all their futures.
                let start: fn(Request) -> BoxFuture<'static, _> = match self {
                    $(Self::$variant => |request| $handler(request).boxed()),+
                };
                start(request)
            }
        }
    };
}

mod checkpoints;
mod isolation;
mod reads;
mod service;
mod writes;

use std::sync::Arc;

use anyhow::Result;
use lockwright::{KeyedCache, Lock, TupleKey};
use sqlx::{PgConnection, query};

tokio::task_local! { static TENANT: i32; }

extracted!("docs/writing.md", apply_tenant);

/// Begins a request: in the middleware, and in each task that the service spawns itself.
fn begin_request<F: Future>(tenant: i32, work: F) -> impl Future<Output = F::Output> {
    TENANT.scope(tenant, work)
}
