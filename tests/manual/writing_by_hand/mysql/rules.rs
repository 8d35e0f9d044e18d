//! The page's write, against the faults that its rules are for.

use support::mysql::for_server;

use super::*;

const ER_LOCK_DEADLOCK: u16 = 1213;

async fn start() -> Result<(Parcel, Host)> {
    let parcel = Parcel::create().await?;
    let host = Host::connect("memory://", &parcel.url).await?;
    Ok((parcel, host))
}

async fn begin_fenced(host: &Host, name: &str, token: i64) -> Result<Transaction<'static>> {
    let mut tx = host.pool.start_transaction(TxOpts::new()).await?;
    fence(&mut tx, name, token).await?;
    Ok(tx)
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn fence_rejects_an_earlier_holder() -> Result<()> {
    let (mut parcel, host) = start().await?;
    let name = parcel.lock_name();
    for token in [2, 2, i64::MAX] {
        begin_fenced(&host, &name, token).await?.commit().await?;
    }
    let error = host.ship(Form::Plain, parcel.id).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("a later holder of {name} has written")
    );
    assert!(!parcel.is_shipped().await);

    // Names that differ only in case or in trailing spaces have rows of their own.
    for other in [name.to_uppercase(), name + " "] {
        begin_fenced(&host, &other, 1).await?.commit().await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn waits_for_a_row_and_for_a_table_are_limited() -> Result<()> {
    tokio::try_join!(
        write_fails_behind("BEGIN; SELECT * FROM parcel FOR UPDATE"),
        write_fails_behind("LOCK TABLES parcel WRITE"),
    )?;
    Ok(())
}

async fn write_fails_behind(blocker: &str) -> Result<()> {
    let (mut parcel, host) = start().await?;
    for statement in blocker.split(';') {
        parcel.admin.execute(statement).await;
    }
    // Without Tokio's timeout, which could come first on a machine that stalls.
    let mut tx = begin_fenced(&host, "a", 1).await?;
    // MariaDB's limit on statements would end the wait too, and so hide a missing limit on waits.
    tx.query_drop(for_server("SET max_statement_time = 0", "DO 0")).await?;
    let error = with_timeout("the write to fail", mark_shipped(&mut tx, parcel.id)).await;
    let error = error.unwrap_err().to_string();
    assert!(
        error.contains("Lock wait timeout exceeded"),
        "{blocker}: {error}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn slow_report_needs_another_pool() -> Result<()> {
    let (parcel, host) = start().await?;
    let other = Pool::from_url(&parcel.url)?;
    let finishes = async |pool: &Pool| {
        let mut connection = pool.get_conn().await?;
        // An interrupted `SLEEP` either fails or returns 1.
        anyhow::Ok(matches!(
            connection.query_first("SELECT SLEEP(6)").await,
            Ok(Some(0_i64))
        ))
    };
    let finished = tokio::try_join!(finishes(&host.pool), finishes(&other))?;
    assert_eq!(finished, (for_server(false, true), true));
    Ok(())
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn closed_connection_is_replaced() -> Result<()> {
    let (mut parcel, host) = start().await?;
    let id = host.pool.get_conn().await?.id();
    let is_closed = format!("count(*) = 0 FROM information_schema.processlist WHERE id = {id}");
    parcel.admin.wait_until(&is_closed).await;
    host.ship(Form::Plain, parcel.id).await?;
    assert!(parcel.is_shipped().await);
    Ok(())
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn statement_after_an_ignored_deadlock_commits_without_the_fence() -> Result<()> {
    let (mut parcel, host) = start().await?;
    let mut victim = begin_fenced(&host, "a", 1).await?;
    // The server rolls back the transaction that has changed less.
    let mut winner = begin_fenced(&host, "b", 1).await?;
    for row in 0..20 {
        fence(&mut winner, &row.to_string(), 1).await?;
    }
    let (ignored, won) = tokio::join!(fence(&mut victim, "b", 1), fence(&mut winner, "a", 2));
    let error: mysql_async::Error = ignored.unwrap_err().downcast()?;
    assert!(
        matches!(&error, mysql_async::Error::Server(it) if it.code == ER_LOCK_DEADLOCK),
        "{error}"
    );
    won?;
    winner.commit().await?;

    mark_shipped(&mut victim, parcel.id).await?;
    victim.rollback().await?;
    assert!(parcel.is_shipped().await);
    Ok(())
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn truncate_commits_and_ends_the_fence_unlike_delete() -> Result<()> {
    let (mut parcel, host) = start().await?;
    let mut tx = begin_fenced(&host, "a", 1).await?;
    mark_shipped(&mut tx, parcel.id).await?;
    tx.query_drop("DELETE FROM shipment").await?;
    assert!(!parcel.is_shipped().await);

    tx.query_drop("TRUNCATE shipment").await?;
    assert!(parcel.is_shipped().await);
    begin_fenced(&host, "a", 2).await?.commit().await?;
    Ok(tx.rollback().await?)
}
