//! The advice of `docs/transaction-reference.md`, with the settings and statements of that page.

use anyhow::Context;
use futures_util::future::try_join_all;
use lockwright::LockError;
use lockwright::sql::FencedPool;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use support::database::{Servers, until_blocked};
use support::service::Service;
use support::time::with_timeout;
use tokio::sync::Notify;

use super::*;
use crate::pages::read;
use crate::parcel::{Parcel, Shipping};

extracted!("docs/writing-by-hand.md", begin);

/// Returns the code under `heading` that starts with `start`, from a block or from the prose.
fn taught(heading: &str, start: &str) -> Result<String> {
    let page = read("docs/transaction-reference.md");
    let section = page.split("\n## ").find(|it| it.starts_with(heading)).context("no section")?;
    let code = &section[section.find(start).context("no such code")?..];
    Ok(code.split_once('`').context("no end")?.0.trim().into())
}

fn sqlstate(error: &anyhow::Error) -> Option<String> {
    let error = error.downcast_ref::<sqlx::Error>()?.as_database_error()?;
    Some(error.code()?.into())
}

/// For tests in which nothing may run out of time, however slow the machine is.
fn unhurried(pool: &PgPool) -> FencedPool<PgPool> {
    FencedPool::new(pool.clone()).time_limit(Duration::from_secs(60))
}

/// Four connections share two of the server's, on which no statement can stay prepared.
#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn sqlx_0_8_writes_and_loads_behind_a_pooler_that_cannot_prepare() -> Result<()> {
    let postgres = Service::postgres();
    let parcel = Parcel::create_in(postgres.url()).await?;
    parcel
        .execute(
            "CREATE TABLE counter AS SELECT generate_series(0, 9)::bigint AS id, 0::bigint AS n",
        )
        .await?;
    let pooler = Service::pgbouncer(&postgres);
    let url = format!(
        "{}?{}",
        pooler.url(),
        taught("Poolers", "statement-cache-capacity")?
    );
    // PgBouncer refuses the `extra_float_digits` that sqlx sends by default.
    let options = url.parse::<PgConnectOptions>()?.extra_float_digits(None);
    let pool = PgPoolOptions::new().max_connections(4).connect_with(options).await?;
    let client = Client::connect("memory://").await?;
    let counters = client.cache::<i64>("counter", 10).keyed::<i64>();

    let write_and_load = async |id: i64| {
        let write = counters.write(&id).transaction(&unhurried(&pool), async |tx| {
            let update = query("UPDATE counter SET n = n + 1 WHERE id = $1").bind(id);
            anyhow::Ok(update.persistent(false).execute(&mut **tx).await?)
        });
        write.await?;
        let load = async {
            let select = query_scalar("SELECT n FROM counter WHERE id = $1").bind(id);
            let mut tx = begin(pool.clone()).await?;
            anyhow::Ok(select.persistent(false).fetch_one(&mut *tx).await?)
        };
        anyhow::Ok(*counters.get(&id, load).await?)
    };
    let loaded = try_join_all((0..100).map(|it| write_and_load(it % 10))).await?;
    assert!(loaded.iter().all(|n| (1..=10).contains(n)), "{loaded:?}");
    let finished = parcel.database.query("SELECT FROM counter WHERE n = 10", &[]).await?;
    assert_eq!(finished.len(), 10);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn next_holder_at_a_stricter_level_fails_before_its_work_and_can_retry() -> Result<()> {
    let postgres = Service::postgres();
    let parcel = Parcel::create(&postgres).await?;
    let url = format!("{}?{}", parcel.url, taught("Isolation", "options=")?);
    let host = Host::connect("memory://", &url).await?;
    let level = || {
        let lock = host.client.lock(parcel.lock_name());
        lock.transaction(&unhurried(&host.parcels.pool), async |tx| {
            let show = query_scalar::<_, String>("SHOW transaction_isolation");
            anyhow::Ok(show.fetch_one(&mut **tx).await?)
        })
    };
    let Shipping { caller, reply } = parcel.start_shipping(host.ship(Form::Plain, parcel.id)).await;
    assert!(host.client.faults()?.lose_lock(&parcel.lock_name()));
    let overlap = async { until_blocked(&parcel.database, 1).await.map(|()| drop(reply)) };
    let (second, overlapped) = tokio::join!(level(), overlap);
    overlapped?;
    with_timeout("the first write", caller).await??;
    assert_eq!(sqlstate(&second.unwrap_err()).as_deref(), Some("40001"));
    assert_eq!(level().await?, "serializable");
    Ok(())
}

/// The deletion has no lock here, like the next holder of one that Redis has lost.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn shared_row_keeps_a_parent_until_its_child_has_committed() -> Result<()> {
    let postgres = Service::postgres();
    let parcel = Parcel::create(&postgres).await?;
    let Host { client, parcels } = Host::connect("memory://", &parcel.url).await?;
    let select = format!(
        "SELECT FROM parcel {}",
        taught("Enclosing locks", "FOR SHARE")?
    );
    let has_selected = Notify::new();
    let add_child = client.lock("shipment").transaction(&unhurried(&parcels.pool), async |tx| {
        query(&select).fetch_one(&mut **tx).await?;
        has_selected.notify_one();
        until_blocked(&parcel.database, 1).await?;
        anyhow::Ok(
            query("INSERT INTO shipment SELECT 2, id FROM parcel")
                .execute(&mut **tx)
                .await?,
        )
    });
    let delete_parent = async {
        has_selected.notified().await;
        for delete in ["DELETE FROM parcel", "DELETE FROM shipment"] {
            query(delete).execute(&parcels.pool).await?;
        }
        Ok(())
    };
    let under_parent = client.rw_lock("parent").read().call(|_| add_child);
    let (added, ()) = tokio::try_join!(under_parent, delete_parent)?;
    assert_eq!(added.rows_affected(), 1);
    assert!(parcel.database.query("SELECT FROM shipment", &[]).await?.is_empty());
    Ok(())
}

/// As the guide and "Web services" say.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn session_that_ends_in_its_commit_returns_the_error_of_sqlx() -> Result<()> {
    let postgres = Service::postgres();
    let parcel = Parcel::create(&postgres).await?;
    let host = Host::connect("memory://", &parcel.url).await?;
    let caller = parcel.start_committing(host.ship(Form::Plain, parcel.id)).await?;
    parcel
        .execute("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted")
        .await?;
    let error = with_timeout("the write", caller).await?.unwrap_err();
    assert!(
        error.is::<sqlx::Error>() && !error.is::<LockError>(),
        "{error}"
    );
    assert!(!parcel.is_shipped().await?);
    Ok(())
}

/// The advice of the cache reference. The simulation has the races between the two keys.
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn derived_value_is_fresh_if_one_transaction_invalidates_both_keys() -> Result<()> {
    let servers = Servers::start().await?;
    let parcel = Parcel::create_in(servers.database_url.clone()).await?;
    let writer = Host::connect(&servers.redis.url(), &parcel.url).await?;
    let reader = Host::connect(&servers.redis.url(), &parcel.url).await?;
    let labels = reader.client.cache::<String>("label", 10);
    let build = async || anyhow::Ok(format!("{:?}", reader.parcels.is_shipped(parcel.id).await?));
    assert_eq!(*labels.get("7", build()).await?, "Some(false)");
    let write = writer.client.lock("truck").transaction(&writer.parcels.pool, async |tx| {
        writer.client.cache::<String>("label", 10).invalidate_everywhere("7").await?;
        writer.parcels.shipped.invalidate_everywhere(&parcel.id).await?;
        mark_shipped(tx, parcel.id).await
    });
    write.await?;
    assert_eq!(*labels.get("7", build()).await?, "Some(true)");
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn statements_by_hand_limit_a_transaction_and_share_the_fence() -> Result<()> {
    let postgres = Service::postgres();
    let mut parcel = Parcel::create(&postgres).await?;
    let (statements, name) = (taught("By hand", "SET LOCAL")?, parcel.lock_name());
    let (limits, fence) = statements.split_at(statements.find("INSERT").context("no fence")?);
    for (token, rows) in [(2, 1), (2, 1), (1, 0), (i64::MAX, 1)] {
        let transaction = parcel.database.transaction().await?;
        transaction.batch_execute(limits).await?;
        assert_eq!(transaction.execute(fence, &[&name, &token]).await?, rows);
        let are_set = "SELECT WHERE current_setting('statement_timeout') = '5s'
            AND current_setting('idle_in_transaction_session_timeout') = '10s'";
        transaction.query_one(are_set, &[]).await?;
        transaction.commit().await?;
    }
    let host = Host::connect("memory://", &parcel.url).await?;
    let error = host.ship(Form::Plain, parcel.id).await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::RolledBack { .. }), "{error}");
    Ok(())
}
