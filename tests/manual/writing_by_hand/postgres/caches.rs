//! The page's two ways to keep a cache fresh if a write does not know its key beforehand.

use client_support::clients::wait_for_waiters;
use support::database::{Servers, until};
use support::time::with_timeout;

use super::*;
use crate::parcel::Parcel;

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn job_holds_its_key_until_the_commit() -> Result<()> {
    let servers = Servers::start().await?;
    let parcel = Parcel::create_in(servers.database_url.clone()).await?;
    let runner = Host::connect(&servers.redis.url(), &parcel.url).await?;
    let reader = Host::connect(&servers.redis.url(), &parcel.url).await?;
    assert!(!reader.is_shipped(parcel.id).await?);

    let turn = parcel.start_committing(runner.ship(Form::Job, parcel.id)).await?;
    let (mut lookup, key) = (
        Box::pin(reader.is_shipped(parcel.id)),
        format!("shipped:{}", parcel.id),
    );
    tokio::select! {
        shipped = &mut lookup => panic!("cached {shipped:?} before the commit"),
        () = wait_for_waiters(&reader.client, &key, 1) => {}
    }
    parcel.resume_commit().await?;
    assert!(with_timeout("the lookup", lookup).await?);
    with_timeout("the job", turn).await?
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn repeated_invalidation_outlasts_an_outage_that_loses_a_single_one() -> Result<()> {
    let mut servers = Servers::start().await?;
    let parcel = Parcel::create_in(servers.database_url.clone()).await?;
    let writer_url = servers.routed_redis_url() + "?unavailable_after=2s";
    let writer = Host::new(Client::connect(writer_url).lazy()?, &parcel.url)?;
    let reader = Host::connect(&servers.redis.url(), &parcel.url).await?;
    until("a connection", async || {
        Ok(writer.client.ping().await.is_ok())
    })
    .await?;
    assert!(!reader.is_shipped(parcel.id).await?);
    servers.network.kill();
    parcel.execute("UPDATE parcel SET shipped = true").await?;

    let outage = async {
        // The second call begins after the loop's first attempt, and so outlasts it.
        for _ in 0..2 {
            let error = writer.shipped.invalidate_everywhere(&parcel.id).await.unwrap_err();
            assert!(matches!(error, LockError::Unavailable(_)), "{error}");
        }
        assert!(!reader.is_shipped(parcel.id).await?);
        servers.network.heal();
        anyhow::Ok(())
    };
    let repeated = async { Ok(invalidate(&writer.shipped, parcel.id).await?) };
    with_timeout("the invalidation", async {
        tokio::try_join!(repeated, outage)
    })
    .await?;
    assert!(reader.is_shipped(parcel.id).await?);
    Ok(())
}
