//! The guide's write on PostgreSQL, against the faults that its rules are for.

use support::database::connect;
use support::failures::REFUSED_STATEMENT;
use support::service::Service;
use support::time::with_timeout;
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::parcel::{Parcel, Shipping};
use super::*;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn close_waits_for_a_write_whose_caller_is_dropped() -> Result<()> {
    let (postgres, client) = (Service::postgres(), Client::connect("memory://").await?);
    let parcel = Parcel::create(&postgres).await?;
    let Shipping { caller, reply } = parcel.start_shipping(&client, &Pool::new(&parcel.url)?).await;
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
    let error = parcel.ship(&client).await.unwrap_err();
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
    let pool = Pool::new(&format!("postgres://postgres@{}", silent.local_addr()?))?;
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

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn timeouts_come_from_the_pool_or_behind_pgbouncer_from_the_role() -> Result<()> {
    let timeouts = async |connection: &tokio_postgres::Client| {
        let select = "SELECT ARRAY[current_setting('statement_timeout'),
            current_setting('idle_in_transaction_session_timeout')]";
        anyhow::Ok(connection.query_typed(select, &[]).await?[0].get::<_, Vec<String>>(0))
    };
    let postgres = Service::postgres();
    let direct = Pool::new(&postgres.url())?.get().await?;
    assert_eq!(timeouts(&direct).await?, ["5s", "10s"]);

    let alter = "ALTER ROLE postgres SET statement_timeout = '5s';
        ALTER ROLE postgres SET idle_in_transaction_session_timeout = '10s'";
    direct.batch_execute(alter).await?;
    let pooler = Service::pgbouncer(&postgres);
    let error = Pool::new(&pooler.url())?.get().await.unwrap_err();
    assert!(
        format!("{error:#}").contains("unsupported startup parameter"),
        "{error:#}"
    );
    assert_eq!(
        timeouts(&connect(&pooler.url()).await?).await?,
        ["5s", "10s"]
    );
    Ok(())
}
