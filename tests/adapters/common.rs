//! An ordinary write on each library, and its round trips.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use lockwright::Client;

use crate::deposit;
use crate::fixture::{Host, World};
use crate::library::{Pool, ROUND_TRIPS, execute, query, take_connection};

/// Returns the new balance.
#[allow(
    dead_code,
    reason = "a library with an example runs the deposit of that"
)]
pub async fn deposit_in_sql(client: &Client, pool: &Pool, id: i64, amount: i64) -> Result<i64> {
    let write = client.lock(format!("account:{id}")).transaction(pool, async |tx| {
        let select = "SELECT balance AS value FROM account WHERE id = $1";
        let balance = query(tx, select, &[id]).await? + amount;
        let update = "UPDATE account SET balance = $2 WHERE id = $1 RETURNING 1::bigint AS value";
        ensure!(
            query(tx, update, &[id, balance]).await? == 1,
            "there is no account {id}"
        );
        Ok(balance)
    });
    write.await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn spawned_deposits_of_two_hosts_add_up() -> Result<()> {
    let world = World::new().await?;
    let small = Host::connect(&world.redis.url(), &world.direct_url(), 1).await?;
    let deposits = [&world.a, &small]
        .repeat(10)
        .into_iter()
        .cloned()
        .map(|host| tokio::spawn(async move { deposit(&host.client, &host.pool, 1, 5).await }));
    let balances = try_join_all(deposits).await?.into_iter();
    let mut balances = balances.collect::<Result<Vec<_>>>()?;
    balances.sort();
    assert_eq!(balances, Vec::from_iter((5..=100).step_by(5)));
    assert_eq!(
        world.sql("SELECT balance FROM account WHERE id = 1").await?,
        100
    );
    assert!(deposit(&world.a.client, &world.a.pool, 99, 5).await.is_err());
    Ok(())
}

/// The count includes the pings of the library's pool.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn write_of_one_statement_takes_the_documented_round_trips() -> Result<()> {
    const WRITES: usize = 20;
    let world = World::new().await?;
    let host = world.small_host().await?;
    // Returns the requests of `count` writes, and of taking the only connection after them.
    let requests_of = async |count, names: i64| {
        let before = world.line.requests();
        for _ in 0..count {
            let write = host.cache.write_all(0..names).transaction(&host.fenced(), async |tx| {
                execute(tx, "UPDATE account SET balance = balance + 1 WHERE id = 0").await
            });
            write.await?;
        }
        let _connection = take_connection(&host.pool).await?;
        anyhow::Ok(world.line.requests() - before)
    };
    requests_of(2, 1).await?;
    let overhead = requests_of(0, 1).await?;
    for names in [1, 10] {
        assert_eq!(
            requests_of(WRITES, names).await? - overhead,
            ROUND_TRIPS * WRITES
        );
    }
    Ok(())
}
