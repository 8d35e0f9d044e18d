//! `Lock::transaction` on SeaORM. Copy this file, and replace `account` and `deposit` with your own.
//!
//! lockwright needs no feature for it. The application needs:
//!
//! ```toml
//! anyhow = "1"
//! sea-orm = { version = "2", features = ["runtime-tokio", "sqlx-postgres"] }
//! ```

use lockwright::Client;
use lockwright::sql::Adapter;
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr,
    EntityTrait, IntoActiveModel, RuntimeErr, Set, Statement, TransactionTrait, Value,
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

mod account {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, DeriveEntityModel)]
    #[sea_orm(table_name = "account")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub balance: i64,
    }

    #[derive(Clone, Copy, Debug, DeriveRelation, EnumIter)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// Returns the new balance. `&**tx` is SeaORM's `&DatabaseTransaction`.
pub async fn deposit(client: &Client, db: &Db, id: i64, amount: i64) -> anyhow::Result<i64> {
    let write = client.lock(format!("account:{id}")).transaction(db, async |tx| {
        let account = account::Entity::find_by_id(id).one(&**tx).await?;
        let account = account.ok_or_else(|| anyhow::anyhow!("there is no account {id}"))?;
        let balance = account.balance + amount;
        let mut account = account.into_active_model();
        account.balance = Set(balance);
        account.update(&**tx).await?;
        Ok(balance)
    });
    write.await
}
