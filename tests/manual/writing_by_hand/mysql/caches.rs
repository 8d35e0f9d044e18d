//! The page's two ways to keep a cache fresh if a write does not know its key beforehand.

use client_support::clients::wait_for_waiters;
use support::database::until;
use support::failures::Network;
use support::server::Server;

use super::*;

async fn is_shipped(host: &Host, id: i64) -> Result<bool> {
    let select = "SELECT shipped FROM parcel WHERE id = ?";
    let load = async {
        let row = host.pool.get_conn().await?.exec_first(select, (id,)).await?;
        row.context("no parcel")
    };
    Ok(*host.shipped.get(&id, load).await?)
}

#[tokio::test]
#[ignore = "needs Redis and MariaDB"]
async fn job_holds_its_key_until_the_commit() -> Result<()> {
    let (redis, parcel) = (Server::start(), Parcel::create().await?);
    let runner = Host::connect(&redis.url(), &parcel.url).await?;
    let reader = Host::connect(&redis.url(), &parcel.url).await?;
    assert!(!is_shipped(&reader, parcel.id).await?);

    let turn = Shipping::start(parcel.id, runner.ship(Form::Job, parcel.id)).await;
    let (mut lookup, key) = (
        Box::pin(is_shipped(&reader, parcel.id)),
        format!("shipped:{}", parcel.id),
    );
    tokio::select! {
        shipped = &mut lookup => panic!("cached {shipped:?} before the commit"),
        () = wait_for_waiters(&reader.client, &key, 1) => {}
    }
    drop(turn.reply);
    assert!(with_timeout("the lookup", lookup).await?);
    with_timeout("the job", turn.caller).await?
}

#[tokio::test]
#[ignore = "needs Redis and MariaDB"]
async fn repeated_invalidation_outlasts_an_outage_that_loses_a_single_one() -> Result<()> {
    let (redis, mut parcel) = (Server::start(), Parcel::create().await?);
    let mut network = Network::default();
    let writer_url = network.route(&redis.url()) + "?unavailable_after=2s";
    let writer = Host::new(Client::connect(writer_url).lazy()?, &parcel.url)?;
    let reader = Host::connect(&redis.url(), &parcel.url).await?;
    until("a connection", async || {
        Ok(writer.client.ping().await.is_ok())
    })
    .await?;
    assert!(!is_shipped(&reader, parcel.id).await?);
    network.kill();
    parcel.admin.execute("UPDATE parcel SET shipped = true").await;

    let outage = async {
        // The second call begins after the loop's first attempt, and so outlasts it.
        for _ in 0..2 {
            let error = writer.shipped.invalidate_everywhere(&parcel.id).await.unwrap_err();
            assert!(matches!(error, LockError::Unavailable(_)), "{error}");
        }
        assert!(!is_shipped(&reader, parcel.id).await?);
        network.heal();
        anyhow::Ok(())
    };
    let repeated = async { Ok(invalidate(&writer.shipped, parcel.id).await?) };
    with_timeout("the invalidation", async {
        tokio::try_join!(repeated, outage)
    })
    .await?;
    assert!(is_shipped(&reader, parcel.id).await?);
    Ok(())
}
