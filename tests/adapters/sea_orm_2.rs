//! The feature `sea-orm-2`, and its example.

#[path = "sea_orm/advice.rs"]
mod advice;
mod common;
#[path = "sea_orm/connections.rs"]
mod connections;
#[path = "../../examples/sea_orm/accounts.rs"]
mod example;
#[path = "../transaction/failures/mod.rs"]
mod failures;
#[path = "sea_orm/library.rs"]
mod library;
#[path = "sea_orm/outliving.rs"]
mod outliving;
mod pooler;
#[path = "../transaction/tenants.rs"]
mod tenants;

use common::deposit_in_sql as deposit;
use failures::{fixture, line};

/// What differs from SeaORM 1.1.
mod series {
    use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, QueryResult, Statement};

    pub type Pool = DatabaseConnection;

    pub fn share(db: DatabaseConnection) -> Pool {
        db
    }

    pub async fn query_all(
        on: &impl ConnectionTrait,
        statement: Statement,
    ) -> Result<Vec<QueryResult>, DbErr> {
        on.query_all_raw(statement).await
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn cached_deposit_reaches_another_host() -> anyhow::Result<()> {
    let world = fixture::World::new().await?;
    let [writer, reader] =
        [&world.a, &world.b].map(|host| example::Accounts::new(&host.client, host.pool.clone()));
    assert_eq!(reader.balance(1).await?, Some(0));
    // The cache misses a change that bypasses it, which shows that it has served a hit.
    world.sql("UPDATE account SET balance = 1 WHERE id = 1").await?;
    assert_eq!(reader.balance(1).await?, Some(0));

    let deposit = tokio::spawn(async move { writer.deposit(1, 5).await });
    assert_eq!(deposit.await??, 6);
    assert_eq!(reader.balance(1).await?, Some(6));
    assert!(reader.deposit(99, 5).await.is_err());
    assert_eq!(reader.balance(99).await?, None);
    Ok(())
}
