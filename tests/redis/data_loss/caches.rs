//! A cache serves no value from before a write, although the server has forgotten its readers.

use client_support::caches::{cached, fill, try_get};
use futures_util::future::try_join_all;
use lockwright::Cache;
use support::proxy::Proxy;
use support::server::Server;
use support::time::with_timeout;

use super::deployment::{Deployment, Fault, wait_for_gate};
use crate::Result;
use crate::harness::connect;

async fn write(cache: &Cache<u32>, key: &str) -> Result {
    Ok(with_timeout("the write lock", cache.write(key).lock()).await?.unlock().await?)
}

async fn assert_no_stale_value(mut deployment: Deployment, fault: Fault) -> Result {
    let (reader, writer) = tokio::join!(deployment.connect(), deployment.connect());
    let (reader, writer) = (reader.cache("c", 10), writer.cache("c", 10));
    // The snapshot has the readers of two keys, of which a writer then revokes one.
    fill(&reader, "saved", 1).await?;
    fill(&reader, "revoked", 1).await?;
    deployment.save();
    write(&writer, "revoked").await?;
    fill(&reader, "unsaved", 1).await?;

    deployment.inject(fault);
    for key in ["unsaved", "saved"] {
        write(&writer, key).await?;
        assert_eq!(cached(&reader, key), None, "{key} after {fault:?}");
    }
    for key in ["unsaved", "saved", "revoked"] {
        assert_eq!(try_get(&reader, key, 2).await?, 2, "{key} after {fault:?}");
        assert_eq!(try_get(&reader, key, 0).await?, 2, "{key} is cached again");
        write(&writer, key).await?;
        assert_eq!(try_get(&reader, key, 3).await?, 3, "{key} after {fault:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn write_invalidates_a_value_from_before_the_loss() -> Result {
    try_join_all(Fault::ALL.map(|fault| assert_no_stale_value(Deployment::single(), fault)))
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn write_invalidates_a_value_from_before_the_flush_of_a_cluster() -> Result {
    assert_no_stale_value(Deployment::cluster().await, Fault::Flush).await
}

/// The writer finds no reader to tell, and the snapshot then brings that reader's hold back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn snapshot_does_not_revive_a_value_that_an_earlier_loss_has_exposed() -> Result {
    let mut deployment = Deployment::single();
    let (reader, other) = tokio::join!(deployment.connect(), deployment.connect());
    let (reader, writer) = (reader.cache("c", 10), other.cache("c", 10));
    try_get(&reader, "a", 1).await?;
    deployment.save();
    deployment.inject(Fault::Flush);
    write(&writer, "a").await?;

    deployment.inject(Fault::OldSnapshot);
    wait_for_gate(&other).await?;
    assert_eq!(try_get(&reader, "a", 2).await?, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn reader_that_hears_nothing_stops_its_hits_before_the_first_write() -> Result {
    let mut server = Server::start();
    let proxy = Proxy::to(server.port());
    let writer = connect(server.url()).await.cache("c", 10);
    let reader = connect(proxy.url()).await.cache("c", 10);
    try_get(&reader, "a", 1).await?;
    assert_eq!(cached(&reader, "a"), Some(1));

    proxy.go_silent();
    server.restart();
    write(&writer, "a").await?;
    assert_eq!(cached(&reader, "a"), None);
    proxy.heal();
    assert_eq!(try_get(&reader, "a", 2).await?, 2);
    Ok(())
}
