//! `transaction`, `FencedPool`, `TransactionPool` and `Adapter`. The generic checks need no feature.

use lockwright::sql::{Adapter, AdapterTransaction, FencedPool, TransactionPool};

use super::*;

/// A caller that is generic over the pool needs no other bound on it, or on its two types.
fn _generic<P, F, T, E>(lock: &Lock, guard: Guard, pool: &P, [first, second]: [F; 2])
where
    P: TransactionPool,
    F: AsyncFnOnce(&mut P::Transaction<'_>) -> Result<T, E>,
    E: From<LockError> + From<P::Error>,
{
    yields_locally::<Result<T, E>>(lock.transaction::<P, F, T, E>(pool, first));
    yields_locally::<Result<T, E>>(guard.transaction::<P, F, T, E>(pool, second));
}

/// The future borrows neither the lock nor the pool, and a generic caller can spawn it.
fn _generic_task<P, E>(lock: &Lock, guard: Guard, pool: &P)
where
    P: TransactionPool<Error: Send> + 'static,
    P::Transaction<'static>: Send,
    E: From<LockError> + From<P::Error> + Send + 'static,
{
    yields_owned::<Result<Bare, E>>(lock.transaction(pool, async |_| Ok(Bare)));
    yields_owned::<Result<Bare, E>>(guard.transaction(pool, async |_| Ok(Bare)));
}

/// A wrapper is a pool with the same two types.
fn _wrappers<P: TransactionPool>() {
    fn wraps<'c, W, P: TransactionPool>()
    where
        W: TransactionPool<Transaction<'c> = P::Transaction<'c>, Error = P::Error>,
    {
    }
    wraps::<FencedPool<P>, P>();
    wraps::<Arc<P>, P>();
    wraps::<Arc<FencedPool<Arc<P>>>, P>();
}

fn _settings<P: TransactionPool>(pool: P, table: impl Into<String>) {
    let _: fn(P) -> FencedPool<P> = FencedPool::<P>::new;
    let _: fn(FencedPool<P>, Duration) -> FencedPool<P> = FencedPool::<P>::time_limit;
    #[expect(unused_must_use)]
    FencedPool::new(pool).table(table);
}

/// The type itself has no bound, so a struct can hold it without repeating one.
fn _traits() {
    implements!([FencedPool<u8>]:
        Clone + Debug + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static);
}

/// An adapter needs only these four methods, and its transaction no trait but `Send`.
#[derive(Clone)]
struct Db;

struct OnlySend(std::cell::Cell<Bare>);

impl Adapter for Db {
    type Transaction = OnlySend;
    type Error = String;

    async fn begin(&self) -> Result<OnlySend, String> {
        Ok(OnlySend(Bare.into()))
    }

    async fn query(
        _: &mut OnlySend,
        _: String,
        values: Vec<String>,
    ) -> Result<Vec<String>, String> {
        Ok(values)
    }

    async fn commit(_: OnlySend) -> Result<(), String> {
        Ok(())
    }

    async fn rollback(_: OnlySend) -> Result<(), String> {
        Ok(())
    }
}

fn _adapter<A: Adapter, E>(lock: &Lock, db: &A)
where
    E: From<LockError> + From<A::Error> + Send + 'static,
{
    let _: fn(&A::Error) -> Option<String> = A::sqlstate;
    implements!([AdapterTransaction<A>]: Debug + Send + 'static);
    yields_owned::<Result<(), E>>(lock.transaction(db, async |tx| {
        let tx: &mut AdapterTransaction<A> = tx;
        let _: &mut A::Transaction = tx;
        Ok(())
    }));
}

macro_rules! series {
    ($feature:literal, $sqlx:ident) => {
        #[cfg(feature = $feature)]
        mod $sqlx {
            use ::$sqlx::{Error as SqlError, Executor, PgConnection, PgPool, PgTransaction};

            use super::*;

            impl From<SqlError> for AppError {
                fn from(_: SqlError) -> Self {
                    Self
                }
            }

            impl From<SqlError> for LocalError<'_> {
                fn from(_: SqlError) -> Self {
                    LockError::Lost.into()
                }
            }

            fn _types<'c>(
                transaction: <PgPool as TransactionPool>::Transaction<'c>,
                error: <PgPool as TransactionPool>::Error,
            ) -> (PgTransaction<'c>, SqlError) {
                (transaction, error)
            }

            /// Work can borrow, move its captures out, and need not be `Send`.
            fn _local_work(lock: &Lock, guard: Guard, pool: &PgPool, value: &Rc<u8>) {
                let work = |once: Bare| {
                    async move |_: &mut PgTransaction<'_>| Ok::<_, LocalError>((once, value))
                };
                yields_locally(lock.transaction(pool, work(Bare)));
                yields_locally(guard.transaction(pool, work(Bare)));
            }

            /// rustc can fail to prove a future `Send` for reasons that no signature shows.
            fn _spawned<E>(lock: Lock, pool: PgPool, name: String)
            where
                E: From<LockError> + From<SqlError> + Send + 'static,
            {
                async fn helper(tx: &mut PgConnection, name: &str) -> Result<usize, SqlError> {
                    tx.execute("SELECT 1").await.map(|_| name.len())
                }
                tokio::spawn(async move {
                    let work =
                        async |tx: &mut PgTransaction<'_>| Ok::<_, E>(helper(tx, &name).await?);
                    lock.transaction(&pool, work).await?;
                    let fenced = Arc::new(FencedPool::new(pool));
                    let guard = lock.lock().await?;
                    guard
                        .transaction(&fenced, async |tx| Ok::<_, E>(helper(tx, &name).await?))
                        .await
                });
            }

            fn _spawned_with_usual_errors(lock: Lock, pool: PgPool) {
                tokio::spawn(async move {
                    type BoxedError = Box<dyn Error + Send + Sync>;
                    lock.transaction(&pool, async |_| anyhow::Ok(())).await?;
                    lock.transaction(&pool, async |_| Ok::<_, BoxedError>(())).await
                });
            }
        }
    };
}

series!("sqlx-postgres-0_8", sqlx_0_8);
series!("sqlx-postgres-0_9", sqlx_0_9);

/// A program can import everything from both crates, so `sql` must share no name with sqlx.
#[cfg(feature = "sqlx-postgres-0_8")]
mod beside_sqlx {
    use lockwright::sql::*;
    use sqlx_0_8::*;

    fn _names(_: FencedPool<PgPool>, _: Transaction<'_, Postgres>) {}
}
