//! The memory that released names occupy, as the operations checklist states it.

use futures_util::{StreamExt, TryStreamExt, stream};
use lockwright::Client;
use support::server::Server;

use crate::harness::command;
use crate::{Result, SECOND};

#[tokio::test]
#[ignore = "needs Redis"]
async fn released_name_keeps_a_small_key_for_a_minute_beyond_its_lease() -> Result {
    const NAMES: u64 = 2000;
    let server = Server::start();
    let used_memory = || {
        let info = command(&server, "INFO memory").text();
        let bytes = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
        bytes.unwrap().parse::<u64>().unwrap()
    };
    let connect = || Client::connect(server.url()).name("payment-router-7c9f8d6b54-x2k4q");
    let client = connect().lease(180 * SECOND).await?;
    client.lock("first").await?.unlock().await?;
    let expiry = command(&server, "TTL lockwright:{first}").int();
    assert!((181..=240).contains(&expiry), "{expiry} s");

    let before = used_memory();
    let cycle =
        async |name| client.lock(format!("payment:{name:08}")).call(async |_| anyhow::Ok(())).await;
    stream::iter(0..NAMES)
        .map(cycle)
        .buffer_unordered(8)
        .try_collect::<()>()
        .await?;
    assert_eq!(
        command(&server, "DBSIZE").int(),
        NAMES as i64 + 2,
        "with `first` and the epoch"
    );
    let bytes = (used_memory() - before) / NAMES;
    println!("{bytes} bytes per name");
    assert!((100..400).contains(&bytes), "{bytes} bytes per name");
    Ok(())
}
