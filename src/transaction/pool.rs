//! The application's pool, and its settings.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use super::fence::Statement;

pub(super) const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(8);
const MAX_TIME_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);
const DEFAULT_TABLE: &str = "lockwright_fence";

/// A pool of PostgreSQL connections that [`Lock::transaction`](crate::Lock::transaction) can use.
///
/// | Type | Needs |
/// |---|---|
/// | `PgPool` of sqlx 0.8 | The feature `sqlx-postgres-0_8` |
/// | `PgPool` of sqlx 0.9 | The feature `sqlx-postgres-0_9`, and Rust 1.94 |
/// | The pool of another library, or of an older sqlx | An [`Adapter`](super::Adapter) |
/// | [`FencedPool`] or [`Arc`] of such a pool | |
///
/// This trait is sealed: other crates implement [`Adapter`](super::Adapter) instead.
#[diagnostic::on_unimplemented(
    message = "`transaction` cannot use `{Self}` as its pool",
    note = "if that type starts with `&`, the argument has one `&` too many; if it dereferences to a `PgPool` of sqlx or to an adapter, pass `&*pool`",
    note = "for a `PgPool`, enable lockwright's feature `sqlx-postgres-0_8` or `sqlx-postgres-0_9`, to match your sqlx",
    note = "for another library or an older sqlx, wrap its pool in a type that implements `lockwright::sql::Adapter`, whose documentation has examples to copy"
)]
pub trait TransactionPool: Sealed {
    /// The open transaction that the work receives: sqlx's `PgTransaction<'c>`, or an adapter's
    /// [`AdapterTransaction`](super::AdapterTransaction).
    type Transaction<'c>;
    /// The database's error: `sqlx::Error`, or an adapter's [`Error`](super::Adapter::Error).
    type Error;

    #[doc(hidden)]
    type Driver: Driver<Transaction = Self::Transaction<'static>, Error = Self::Error>;

    #[doc(hidden)]
    fn to_fenced(&self) -> FencedPool<Self::Driver>;
}

pub trait Sealed {}

/// What a transaction needs of a database library. The crate does not export it.
pub trait Driver: Clone + Send + Sync + 'static {
    /// Dropping it rolls back.
    type Transaction: Send + 'static;
    type Error: Into<Box<dyn Error + Send + Sync>> + Send + 'static;

    /// Whether the application has written the calls, so that they may be wrong.
    const IS_ADAPTER: bool;

    /// Need not be cancel safe.
    fn begin(&self) -> impl Future<Output = Result<Self::Transaction, Self::Error>> + Send;

    /// Returns whether a prepared statement is known to work on this connection.
    fn can_prepare(transaction: &Self::Transaction) -> bool;

    /// Returns the first column of each row, which is of type `text`.
    fn query(
        transaction: &mut Self::Transaction,
        statement: Statement,
    ) -> impl Future<Output = Result<Vec<String>, Self::Error>> + Send;

    fn commit(
        transaction: Self::Transaction,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns the SQLSTATE of an error that the server has sent.
    fn sqlstate(error: &Self::Error) -> Option<String>;
}

/// A pool with another time limit or table for [`Lock::transaction`](crate::Lock::transaction).
///
/// Pass a reference to it instead of the pool. It shares the pool's connections, and is cheap to clone.
///
/// # Examples
///
/// ```
/// # #[cfg(feature = "sqlx-postgres-0_8")] mod example {
/// # use sqlx_0_8 as sqlx;
/// use lockwright::{Client, sql::FencedPool};
/// use std::time::Duration;
///
/// async fn archive(client: &Client, pool: &sqlx::PgPool) -> anyhow::Result<()> {
///     let pool = FencedPool::new(pool.clone()).time_limit(Duration::from_secs(60));
///     client.lock("archive").transaction(&pool, async |tx| {
///         sqlx::query("CALL archive_orders()").execute(&mut **tx).await?;
///         Ok(())
///     }).await
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct FencedPool<P> {
    pub(super) pool: P,
    pub(crate) settings: Settings,
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub time_limit: Duration,
    /// As the application gave it. `None` for the default.
    table: Option<Arc<str>>,
}

impl<P: TransactionPool> FencedPool<P> {
    /// Wraps `pool`, without changing a setting.
    pub fn new(pool: P) -> Self {
        let settings = pool.to_fenced().settings;
        Self { pool, settings }
    }

    /// Limits the time from the grant of the lock to the end of the work. The default is 8 s.
    ///
    /// That includes the waits for a connection and for the fence, but not the wait for the lock. The
    /// other limits follow from it:
    ///
    /// | Limit | Default | For another `limit` |
    /// |---|---|---|
    /// | One statement (`statement_timeout`) | 5 s | 5/8 of it |
    /// | A wait for a row or a table (`lock_timeout`) | 8 s | The same as it |
    /// | A pause between two statements (`idle_in_transaction_session_timeout`) | 10 s | 5/4 of it |
    /// | The commit, and finding out whether it has succeeded | 16 s | Twice it, and at least 16 s |
    ///
    /// PostgreSQL's three settings apply only to the transaction, also behind PgBouncer. A stricter
    /// value on the pool, the role or the server stays in force.
    ///
    /// [`Client::close`](crate::Client::close) waits for a transaction for up to
    /// [`unavailable_after`](crate::Connect::unavailable_after), so raise that with this limit.
    ///
    /// A `limit` above 24 hours counts as 24 hours. Below 1 ms, each transaction fails with
    /// [`Refused`](crate::LockError::Refused).
    #[doc(alias = "timeout")]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.settings.time_limit = limit.min(MAX_TIME_LIMIT);
        self
    }

    /// Names the table of the fence. The default is `lockwright_fence`.
    ///
    /// Write the name as in SQL, with an optional schema: `fence`, `billing.fence` or
    /// `"Billing".fence`. With any other text, each transaction fails with
    /// [`Refused`](crate::LockError::Refused).
    ///
    /// **All code that writes under one lock must use one table.** Code that fences its writes by hand
    /// can share it, if it stores the lock's name and token in the columns `name` and `token`.
    ///
    /// Locks that have the same name but do not exclude each other need separate tables, or they reject
    /// each other's writes. That applies to two namespaces, and to parallel tests that each have a
    /// `memory://` client.
    pub fn table(mut self, table: impl Into<String>) -> Self {
        self.settings.table = Some(table.into().into());
        self
    }
}

impl Settings {
    pub fn table(&self) -> &str {
        self.table.as_deref().unwrap_or(DEFAULT_TABLE)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            time_limit: DEFAULT_TIME_LIMIT,
            table: None,
        }
    }
}

impl<P> Sealed for FencedPool<P> {}

impl<P: TransactionPool> TransactionPool for FencedPool<P> {
    type Transaction<'c> = P::Transaction<'c>;
    type Error = P::Error;
    type Driver = P::Driver;

    fn to_fenced(&self) -> FencedPool<Self::Driver> {
        FencedPool {
            pool: self.pool.to_fenced().pool,
            settings: self.settings.clone(),
        }
    }
}

impl<P> Sealed for Arc<P> {}

impl<P: TransactionPool> TransactionPool for Arc<P> {
    type Transaction<'c> = P::Transaction<'c>;
    type Error = P::Error;
    type Driver = P::Driver;

    fn to_fenced(&self) -> FencedPool<Self::Driver> {
        P::to_fenced(self)
    }
}
