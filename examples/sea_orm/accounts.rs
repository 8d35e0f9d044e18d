//! Cached balances with SeaORM. The application needs these crates, and this table beside its own. SeaORM 2
//! needs Rust 1.94. For SeaORM 1.1, use the feature `sea-orm-1`.
//!
//! ```toml
//! anyhow = "1"
//! lockwright = { git = "<repository URL>", features = ["sea-orm-2"] }
//! sea-orm = { version = "2", features = ["macros", "runtime-tokio", "sqlx-postgres"] }
//! tokio = { version = "1", features = ["full"] }
//! ```
//!
//! ```sql
//! CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
//! ```
//!
//! At startup, call `Accounts::new(&client, Database::connect(url).await?)`. Before the process exits, await
//! `client.close()`.

use std::time::Duration;

use lockwright::{Client, KeyedCache};
use sea_orm::{
    ActiveModelTrait, DatabaseConnection, DatabaseTransaction, EntityTrait, IntoActiveModel, Set,
};
use tokio::time::timeout;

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

/// Every writer of a balance must go through this cache.
#[derive(Clone)]
pub struct Accounts {
    balances: KeyedCache<i64, Option<i64>>,
    db: DatabaseConnection,
}

impl Accounts {
    /// Call this once in each process, with `Client::connect(url).await?`, and clone the result.
    pub fn new(client: &Client, db: DatabaseConnection) -> Self {
        let balances = client.cache("balance", 10_000).keyed();
        Self { balances, db }
    }

    /// Queries the database only on a miss.
    pub async fn balance(&self, id: i64) -> anyhow::Result<Option<i64>> {
        let db = self.db.clone();
        let load = async move || {
            let find = account::Entity::find_by_id(id).one(&db);
            let account = timeout(Duration::from_secs(10), find).await??;
            anyhow::Ok(account.map(|account| account.balance))
        };
        Ok(*self.balances.get_with(&id, load).await?)
    }

    /// Invalidates the balance in every process. `Ok` means that the write has committed, and an error that
    /// it has not, except for `LockError::CommitUnknown`. The work is cancelled after 8 s.
    pub async fn deposit(&self, id: i64, amount: i64) -> anyhow::Result<i64> {
        let key = self.balances.write(&id);
        key.transaction(&self.db, async |tx| add(tx, id, amount).await).await
    }
}
