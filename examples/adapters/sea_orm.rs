//! `Lock::transaction` on SeaORM. Copy this file as `db.rs`, and replace
//! `account` and what follows with your own.
//!
//! lockwright needs no feature for it. The application needs Rust 1.94, these crates, and this table:
//!
//! ```toml
//! anyhow = "1"
//! sea-orm = { version = "2", features = ["runtime-tokio", "sqlx-postgres"] }
//! tokio = { version = "1", features = ["full"] }
//! ```
//!
//! ```sql
//! CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
//! ```
//!
//! At startup, call `Accounts::new(&client, Db(Database::connect(url).await?))`. Before the process exits,
//! await `client.close()`.

use std::time::Duration;

use lockwright::sql::Adapter;
use lockwright::{Client, KeyedCache};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr,
    EntityTrait, IntoActiveModel, RuntimeErr, Set, Statement, TransactionTrait, Value,
};
use tokio::time::timeout;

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

/// Returns the new balance.
async fn add(tx: &DatabaseTransaction, id: i64, amount: i64) -> anyhow::Result<i64> {
    let account = account::Entity::find_by_id(id).one(tx).await?;
    let account = account.ok_or_else(|| anyhow::anyhow!("there is no account {id}"))?;
    let balance = account.balance + amount;
    let mut account = account.into_active_model();
    account.balance = Set(balance);
    Ok(account.update(tx).await?.balance)
}

/// A write without a cache. To query within the closure itself, pass `&**tx` to SeaORM.
pub async fn deposit(client: &Client, db: &Db, id: i64, amount: i64) -> anyhow::Result<i64> {
    let lock = client.lock(format!("account:{id}"));
    lock.transaction(db, async |tx| add(tx, id, amount).await).await
}

/// The same with a cache, through which every writer of a balance must then go.
#[derive(Clone)]
pub struct Accounts {
    balances: KeyedCache<i64, Option<i64>>,
    db: Db,
}

impl Accounts {
    /// Call this once in each process, with `Client::connect(url).await?`, and clone the result.
    pub fn new(client: &Client, db: Db) -> Self {
        let age = Duration::from_secs(300); // in case a write is missed
        let balances = client.cache("balance", 10_000).max_age(age).max_idle(age).keyed();
        Self { balances, db }
    }

    /// Queries the database only on a miss.
    pub async fn balance(&self, id: i64) -> anyhow::Result<Option<i64>> {
        let db = self.db.clone();
        let load = async move || {
            let find = account::Entity::find_by_id(id).one(&db.0);
            let account = timeout(Duration::from_secs(10), find).await??;
            anyhow::Ok(account.map(|account| account.balance))
        };
        Ok(*self.balances.get_with(&id, load).await?)
    }

    /// Invalidates the balance in every process. `Ok` means that the write has committed.
    pub async fn deposit(&self, id: i64, amount: i64) -> anyhow::Result<i64> {
        let key = self.balances.write(&id);
        key.transaction(&self.db, async |tx| add(tx, id, amount).await).await
    }
}
