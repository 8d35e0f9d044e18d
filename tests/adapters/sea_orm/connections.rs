//! SeaORM has one type for every kind of connection.

use anyhow::Result;
use lockwright::Client;
use lockwright::sql::FencedPool;
use sea_orm::{DatabaseConnection, DbBackend, MockDatabase};
use support::time::with_timeout;

use crate::fixture::assert_refused;

#[tokio::test]
async fn connection_without_postgres_is_refused_before_the_lock_is_requested() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let _busy = client.lock("a").await?;
    let mock = |backend| MockDatabase::new(backend).into_connection();
    for db in [
        mock(DbBackend::Postgres),
        mock(DbBackend::MySql),
        DatabaseConnection::default(),
    ] {
        let write = client.lock("a").transaction(&db, async |_| Ok(()));
        assert_refused(
            &with_timeout("the refusal", write).await,
            "needs PostgreSQL",
        );

        let guard = client.lock("b").await?;
        let write = guard.transaction(&FencedPool::new(db), async |_| Ok(()));
        assert_refused(&write.await, "needs PostgreSQL");
    }
    Ok(())
}
