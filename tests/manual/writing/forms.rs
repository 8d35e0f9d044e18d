//! The guide's three ways to protect what a write changes, and its advice on idle values.

use std::time::SystemTime;

use client_support::clients::wait_for_waiters;
use lockwright::LockError;
use support::database::{Servers, until};
use support::server::Server;
use support::time::with_timeout;

use super::*;
use crate::parcel::{Parcel, Shipping};

struct Case {
    parcel: Parcel,
    writer: Host,
    other: Host,
    servers: Servers,
}

impl Case {
    async fn start() -> Result<Self> {
        let servers = Servers::start().await?;
        let redis_url = servers.redis.url();
        Ok(Self {
            parcel: Parcel::create_in(servers.database_url.clone()).await?,
            writer: Host::connect(&redis_url, &servers.database_url).await?,
            other: Host::connect(&redis_url, &servers.database_url).await?,
            servers,
        })
    }
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn key_that_is_locked_first_keeps_lookups_out_until_the_commit() -> Result<()> {
    let Case {
        parcel,
        writer,
        other,
        ..
    } = &Case::start().await?;
    assert_eq!(other.parcels.is_shipped(parcel.id).await?, Some(false));
    let caller = parcel.start_committing(writer.ship(Form::Cached, parcel.id)).await?;
    let (mut lookup, key) = (
        Box::pin(other.parcels.is_shipped(parcel.id)),
        parcel.lock_name(),
    );
    tokio::select! {
        shipped = &mut lookup => panic!("cached {shipped:?} before the commit"),
        () = wait_for_waiters(&other.client, &key, 1) => {}
    }
    parcel.resume_commit().await?;
    assert_eq!(with_timeout("the lookup", lookup).await?, Some(true));
    with_timeout("the write", caller).await?
}

/// The remedy for a write that calls another service within a job, whose lock a task could not re-enter.
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn transaction_within_call_to_completion_survives_its_job() -> Result<()> {
    let Case { parcel, writer, .. } = &Case::start().await?;
    let lock = writer.client.lock(parcel.lock_name());
    let write = writer.ship(Form::Plain, parcel.id);
    let job = lock.clone().call(move |_| lock.call_to_completion(|_| write));
    let Shipping { caller, reply } = parcel.start_shipping(job).await;
    caller.abort();
    assert!(caller.await.unwrap_err().is_cancelled());
    assert!(!reply.is_closed(), "the write was cancelled");
    drop(reply);
    until("the commit", async || parcel.is_shipped().await).await
}

/// A lookup during the commit must not cache the old value.
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn discovered_key_is_locked_during_the_commit() -> Result<()> {
    let Case {
        parcel,
        writer,
        other,
        ..
    } = &Case::start().await?;
    let caller = parcel.start_committing(writer.ship(Form::Discovered, parcel.id)).await?;
    let resume = async {
        wait_for_waiters(&other.client, &parcel.lock_name(), 1).await;
        parcel.resume_commit().await
    };
    let (is_shipped, _) = tokio::try_join!(other.parcels.is_shipped(parcel.id), resume)?;
    assert_eq!(is_shipped, Some(true));
    with_timeout("the write", caller).await?
}

/// Without `FOR UPDATE`, both trucks would choose the first parcel, and leave the second.
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn discovered_row_goes_to_one_of_two_locks() -> Result<()> {
    let Case {
        parcel,
        writer,
        other,
        servers,
    } = &Case::start().await?;
    parcel.execute("INSERT INTO parcel SELECT id + 1, false FROM parcel").await?;
    let Shipping { caller, reply } =
        parcel.start_shipping(writer.ship(Form::Discovered, parcel.id)).await;
    let second_truck = other.client.lock("second truck");
    let overlap = async { servers.until_blocked(1).await.map(|()| drop(reply)) };
    tokio::try_join!(other.parcels.ship_next(&second_truck), overlap)?;
    with_timeout("the first truck", caller).await??;
    assert!(
        parcel
            .database
            .query("SELECT FROM parcel WHERE NOT shipped", &[])
            .await?
            .is_empty()
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn further_lock_and_second_transaction_are_refused() -> Result<()> {
    let Case { parcel, writer, .. } = &Case::start().await?;
    let (truck, parcels) = (writer.client.lock("truck"), &writer.parcels);
    let write = truck.transaction(&parcels.pool, async |tx| {
        let key = parcels.shipped.write(&parcel.id).lock().await;
        assert!(matches!(key, Err(LockError::Refused(_))), "{key:?}");
        let nested = Box::pin(parcels.ship_next(&truck)).await.unwrap_err().downcast()?;
        assert!(matches!(nested, LockError::Refused(_)), "{nested}");
        truck.call(|_| mark_shipped(tx, parcel.id)).await
    });
    write.await?;
    assert!(parcel.is_shipped().await?);
    Ok(())
}

/// As "Scheduled jobs" and the recipes advise.
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn transaction_within_a_scheduled_job_runs_once_for_its_slot() -> Result<()> {
    let case = Case::start().await?;
    let slot = SystemTime::now();
    let run_on = |host: &Host| {
        let lock = host.client.lock(case.parcel.lock_name());
        let job = host.ship(Form::Plain, case.parcel.id);
        lock.call_to_completion({
            let lock = lock.clone();
            move |_| lock.call_once(slot, |_| job)
        })
    };
    assert_eq!(run_on(&case.writer).await?, Some(()));
    assert!(case.parcel.is_shipped().await?);
    assert_eq!(run_on(&case.other).await?, None);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn expired_value_keeps_its_lock_without_max_idle() -> Result<()> {
    let (redis, age) = (Server::start(), Duration::from_millis(100));
    let client = Client::connect(redis.url()).await?;
    let expiring = client.cache::<bool>("expiring", 10).max_age(age);
    let idle = client.cache::<bool>("idle", 10).max_age(age).max_idle(age);
    for cache in [&expiring, &idle] {
        cache.get_with("7", || async { anyhow::Ok(false) }).await?;
    }
    let is_released = async || Ok(!client.lock("idle:7").is_locked().await?);
    until("the release", is_released).await?;
    assert!(client.lock("expiring:7").is_locked().await?);
    Ok(())
}
