//! Fencing tokens that are ahead of the clock, or too large for Lua's numbers.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use futures_util::future::try_join_all;
use lockwright::{LockError, Owner};
use support::proxy::Proxy;
use support::server::Server;
use support::time::eventually;

use crate::harness::{connect, redisson_url};
use crate::{MILLI, Result, SECOND};

#[tokio::test]
#[ignore = "needs Redis"]
async fn fenced_value_compares_all_64_bits() -> Result {
    let server = Server::start();
    let fenced = connect(server.url()).await.fenced("a");
    for token in [
        i64::MIN + 1,
        -9,
        0,
        10,
        (1 << 53) + 1,
        10_i64.pow(17),
        i64::MAX,
    ] {
        fenced.set(token, "first").await?;
        fenced.set(token, "second").await?;
        assert_eq!(
            fenced.set(token - 1, "stale").await,
            Err(LockError::Lost),
            "{token}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn token_scale_keeps_tokens_rising_after_leaving_redisson() -> Result {
    let server = Server::start();
    let redisson = connect(redisson_url(&server)).await;
    let last_token = AtomicI64::new(redisson.lock("a").await?.token());
    redisson.close().await;

    let url = server.url() + "?token_scale=64";
    let clients = [connect(url.clone()).await, connect(url).await];
    // Covers grants, handoffs, multi-locks, and more local handoffs than one token range has.
    for clients in [&clients[..1], &clients[..]] {
        let tasks = clients.iter().cycle().take(200).enumerate();
        try_join_all(tasks.map(async |(index, client)| {
            let guard = match index % 99 {
                0 => client.lock_all(["a", "b"]).await?,
                _ => client.lock("a").await?,
            };
            assert!(last_token.swap(guard.token(), SeqCst) < guard.token());
            client.fenced("a").set(guard.token(), "value").await
        }))
        .await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn nested_multi_lock_with_a_deadline_raises_every_outer_name() -> Result {
    let server = Server::start();
    let (client, other) = (connect(server.url()).await, connect(server.url()).await);
    let owner = Owner::new();
    let outer = owner.scope(client.lock_all(["a", "c"])).await?;
    let ahead = (outer.token() + 3_600_000_000).to_string();
    server.connection().ok(&["HSET", "lockwright:{b}", "token", &ahead]);
    let inner = owner.scope(client.lock_all(["a", "b"]).max_hold(60 * SECOND)).await?;
    let token = outer.token();
    assert_eq!(token, inner.token());
    inner.unlock().await?;
    outer.unlock().await?;
    assert!(other.lock("c").await?.token() > token);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn nested_multi_lock_survives_the_release_of_the_outer_guard() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (client, owner) = (connect(proxy.url()).await, Owner::new());
    let outer = owner.scope(client.lock("a")).await?;
    let ahead = outer.token() + 3_600_000_000;
    let mut connection = server.connection();
    connection.ok(&["HSET", "lockwright:{b}", "token", &ahead.to_string()]);
    proxy.delay(100 * MILLI);

    let inner = owner.scope(client.lock_all(["a", "b"]).max_hold(60 * SECOND).try_lock());
    let release_during_the_raise = async {
        eventually("the token to be raised", || {
            let token = connection.ok(&["HGET", "lockwright:{a}", "token"]).text();
            token.parse::<i64>().unwrap() > ahead
        })
        .await;
        drop(outer);
    };
    assert!(tokio::join!(inner, release_during_the_raise).0?.is_some());
    Ok(())
}
