//! The adapter for SeaORM that applications have copied from 0.1.12. It must keep working, so do not change it.

use lockwright::sql::Adapter;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, RuntimeErr,
    Statement, TransactionTrait, Value,
};

#[derive(Clone)]
pub struct Db(pub DatabaseConnection);

impl Adapter for Db {
    type Transaction = DatabaseTransaction;
    type Error = DbErr;

    async fn begin(&self) -> Result<DatabaseTransaction, DbErr> {
        self.0.begin().await
    }

    async fn query(
        tx: &mut DatabaseTransaction,
        sql: String,
        values: Vec<String>,
    ) -> Result<Vec<String>, DbErr> {
        let values = values.into_iter().map(Value::from);
        let statement = Statement::from_sql_and_values(DbBackend::Postgres, sql, values);
        let rows = tx.query_all_raw(statement).await?;
        rows.iter().map(|row| row.try_get("", "value")).collect()
    }

    async fn commit(tx: DatabaseTransaction) -> Result<(), DbErr> {
        // If a nested transaction has outlived the work, `commit` only releases its savepoint, and reports
        // success. So it gets an empty transaction to end.
        tx.execute_unprepared("COMMIT; BEGIN").await?;
        tx.commit().await
    }

    async fn rollback(tx: DatabaseTransaction) -> Result<(), DbErr> {
        tx.rollback().await
    }

    fn sqlstate(error: &DbErr) -> Option<String> {
        let (DbErr::Exec(RuntimeErr::SqlxError(error))
        | DbErr::Query(RuntimeErr::SqlxError(error))) = error
        else {
            return None;
        };
        Some(error.as_database_error()?.code()?.into_owned())
    }
}
