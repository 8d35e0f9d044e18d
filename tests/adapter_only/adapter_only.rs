//! The rules of a transaction, through an [`Adapter`](lockwright::sql::Adapter) that wraps sqlx's pool.

#[allow(dead_code, reason = "the tests of failures use the rest")]
#[path = "../transaction/failures/fixture.rs"]
mod fixture;
#[allow(dead_code, reason = "the tests of failures use the rest")]
#[path = "../transaction/failures/line.rs"]
mod line;
#[path = "../transaction/rules/mod.rs"]
mod rules;
#[allow(dead_code, reason = "the tests of failures use the rest")]
#[path = "../transaction/library.rs"]
mod sqlx_library;

/// `tests/transaction/library.rs` describes each item.
mod library {
    use anyhow::Result;
    use lockwright::sql::{Adapter, AdapterTransaction};
    use sqlx::{PgPool, PgTransaction};

    use crate::sqlx_library;
    pub use crate::sqlx_library::{Connection, execute, query};

    #[derive(Clone)]
    pub struct Pool(PgPool);
    pub type Tx<'c> = AdapterTransaction<Pool>;

    impl Adapter for Pool {
        type Transaction = PgTransaction<'static>;
        type Error = sqlx::Error;

        async fn begin(&self) -> sqlx::Result<Self::Transaction> {
            self.0.begin().await
        }

        async fn query(
            tx: &mut Self::Transaction,
            sql: String,
            values: Vec<String>,
        ) -> sqlx::Result<Vec<String>> {
            let query =
                values.into_iter().fold(sqlx::query_scalar(&sql), |query, it| query.bind(it));
            query.fetch_all(&mut **tx).await
        }

        async fn commit(tx: Self::Transaction) -> sqlx::Result<()> {
            tx.commit().await
        }

        async fn rollback(tx: Self::Transaction) -> sqlx::Result<()> {
            tx.rollback().await
        }
    }

    pub async fn connect(url: &str, size: u32) -> Result<Pool> {
        sqlx_library::connect(url, size).await.map(Pool)
    }

    pub async fn read(pool: &Pool, text: &'static str, id: i64) -> Result<i64> {
        sqlx_library::read(&pool.0, text, id).await
    }
}
