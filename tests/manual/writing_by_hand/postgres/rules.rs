//! The write on PostgreSQL, against the faults that the page's rules are for.

use lockwright::sql::FencedPool;
use support::database::{Servers, connect, until, until_blocked};
use support::failures::REFUSED_STATEMENT;
use support::service::Service;
use support::time::with_timeout;
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::*;
use crate::parcel::{Parcel, Shipping};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn close_waits_for_a_write_whose_caller_is_dropped() -> Result<()> {
    let (postgres, client) = (Service::postgres(), Client::connect("memory://").await?);
    let parcel = Parcel::create(&postgres).await?;
    let write = Host::new(client.clone(), &parcel.url)?.ship(Form::Plain, parcel.id);
    let Shipping { caller, reply } = parcel.start_shipping(write).await;
    caller.abort();
    assert!(caller.await.unwrap_err().is_cancelled());
    assert!(client.lock(parcel.lock_name()).try_lock().await?.is_none());

    drop(reply);
    with_timeout("the client to close", client.close()).await;
    assert!(parcel.is_shipped().await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn stale_holder_changes_nothing() -> Result<()> {
    let (postgres, client) = (Service::postgres(), Client::connect("memory://").await?);
    let parcel = Parcel::create(&postgres).await?;
    let (later_holder, name) = ("INSERT INTO fence VALUES ($1, $2)", parcel.lock_name());
    parcel.database.execute(later_holder, &[&name, &i64::MAX]).await?;
    let error = ship(&client, create_pool(&parcel.url)?, parcel.id).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("a later holder of {name} has written")
    );
    assert!(!parcel.is_shipped().await?);
    Ok(())
}

/// On the default settings. A write that outlasted `close` would leave its lock held for a lease.
#[tokio::test(start_paused = true)]
async fn hung_write_ends_before_close_gives_up() -> Result<()> {
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let pool = create_pool(&format!("postgres://postgres@{}", silent.local_addr()?))?;
    let url = format!("memory://{}", fastrand::u64(..));
    let (client, other) = (Client::connect(&url).await?, Client::connect(&url).await?);
    tokio::select! {
        result = ship(&client, pool, 7) => panic!("{result:?}"),
        () = sleep(Duration::from_millis(100)) => {}
    }
    assert!(other.lock("parcel:7").try_lock().await?.is_none());
    client.close().await;
    assert!(other.lock("parcel:7").try_lock().await?.is_some());
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn commit_after_a_failed_statement_returns_ok_and_stores_nothing() -> Result<()> {
    let postgres = Service::postgres();
    let mut parcel = Parcel::create(&postgres).await?;
    let transaction = parcel.database.transaction().await?;
    transaction.batch_execute("UPDATE parcel SET shipped = true").await?;
    assert!(transaction.batch_execute(REFUSED_STATEMENT).await.is_err());
    transaction.commit().await?;
    assert!(!parcel.is_shipped().await?);
    Ok(())
}

/// A constraint that lets only a transaction with both limits ship the parcel.
const REQUIRE_LIMITS: &str = "ALTER TABLE parcel ADD CHECK (NOT shipped
    OR current_setting('statement_timeout') = '5s'
    AND current_setting('idle_in_transaction_session_timeout') = '10s')";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn limits_keep_the_options_of_the_url() -> Result<()> {
    let postgres = Service::postgres();
    connect(&postgres.url()).await?.batch_execute("CREATE SCHEMA depot").await?;
    let parcel = Parcel::create_in(postgres.url() + "?options=-c%20search_path%3Ddepot").await?;
    parcel.execute(REQUIRE_LIMITS).await?;
    Host::connect("memory://", &parcel.url)
        .await?
        .ship(Form::Plain, parcel.id)
        .await?;
    parcel.database.query_one("SELECT FROM depot.parcel WHERE shipped", &[]).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn limits_apply_behind_pgbouncer_and_to_no_later_statement() -> Result<()> {
    let postgres = Service::postgres();
    let (parcel, pooler) = (
        Parcel::create_in(postgres.url()).await?,
        Service::pgbouncer(&postgres),
    );
    parcel.execute(REQUIRE_LIMITS).await?;
    let host = Host::connect("memory://", &pooler.url()).await?;
    host.ship(Form::Plain, parcel.id).await?;
    assert!(parcel.is_shipped().await?);

    let migration = host.pool.get().await?.query_typed("SHOW statement_timeout", &[]).await?;
    assert_eq!(migration[0].get::<_, &str>(0), "0");
    Ok(())
}

/// Runs `inner` within a fenced transaction under the parcel's lock.
async fn within_a_write(
    host: &Host,
    parcel: &Parcel,
    inner: impl AsyncFnOnce(&Transaction<'_>) -> Result<()>,
) -> Result<()> {
    let write = async |held: Held| {
        let mut connection = host.pool.get().await?;
        let transaction = connection.transaction().await?;
        fence(&transaction, held.name(), held.token()).await?;
        inner(&transaction).await?;
        Ok(transaction.commit().await?)
    };
    with_timeout(
        "the outer write",
        host.client.lock(parcel.lock_name()).call(write),
    )
    .await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn nested_write_waits_at_its_own_fence_unless_it_gets_the_transaction() -> Result<()> {
    let servers = Servers::start().await?;
    let parcel = Parcel::create_in(servers.database_url.clone()).await?;
    let host = Host::connect(&servers.redis.url(), &parcel.url).await?;
    let nested = within_a_write(&host, &parcel, async |_| {
        host.ship(Form::Plain, parcel.id).await
    });
    let (result, blocked) = tokio::join!(nested, servers.until_blocked(1));
    blocked?;
    assert!(result.is_err());
    assert_eq!(parcel.step_runs(), 0);

    let lock = host.client.lock(parcel.lock_name());
    let reenter = async |transaction: &Transaction<'_>| {
        lock.call(|_| mark_shipped(transaction, parcel.id)).await
    };
    within_a_write(&host, &parcel, reenter).await?;
    assert!(parcel.is_shipped().await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lone_update_commits_after_its_lock_has_been_released() -> Result<()> {
    let postgres = Service::postgres();
    let parcel = Parcel::create(&postgres).await?;
    let host = Host::connect("memory://", &parcel.url).await?;
    let blocker = connect(&parcel.url).await?;
    blocker.batch_execute("BEGIN; SELECT FROM parcel FOR UPDATE").await?;
    let (lock, connection) = (host.client.lock(parcel.lock_name()), host.pool.get().await?);
    // The update's time is up as soon as it is blocked.
    let update = async |_| {
        tokio::select! {
            updated = connection.batch_execute("UPDATE parcel SET shipped = true") => panic!("{updated:?}"),
            blocked = until_blocked(&parcel.database, 1) => blocked,
        }
    };
    lock.call(update).await?;
    assert!(!lock.is_locked().await?);
    blocker.batch_execute("ROLLBACK").await?;
    until("the late commit", async || parcel.is_shipped().await).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ported_write_waits_at_the_fence_of_one_by_hand() -> Result<()> {
    let postgres = Service::postgres();
    let parcel = Parcel::create(&postgres).await?;
    let old = Host::connect("memory://", &parcel.url).await?;
    let Shipping { caller, reply } = parcel.start_shipping(old.ship(Form::Plain, parcel.id)).await;
    assert!(old.client.faults()?.lose_lock(&parcel.lock_name()));

    let pool = FencedPool::new(sqlx::PgPool::connect(&parcel.url).await?).table("fence");
    let ported = old.client.lock(parcel.lock_name()).transaction(&pool, async |tx| {
        let select = sqlx::query("SELECT FROM parcel WHERE shipped");
        anyhow::Ok(select.fetch_one(&mut **tx).await.map(drop)?)
    });
    parcel.overlap_at_the_fence(ported, reply).await?;
    assert!(with_timeout("the old write", caller).await?.is_err());
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn fence_rejects_an_earlier_holder() -> Result<()> {
    let postgres = Service::postgres();
    let mut parcel = Parcel::create(&postgres).await?;
    for (token, is_accepted) in [(2, true), (2, true), (1, false), (3, true)] {
        let transaction = parcel.database.transaction().await?;
        assert_eq!(
            fence(&transaction, "seat:7", token).await.is_ok(),
            is_accepted
        );
        transaction.commit().await?;
    }
    Ok(())
}
