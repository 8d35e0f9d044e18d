//! Which locks the work can take.

use anyhow::Result;
use futures_util::FutureExt;
use lockwright::{CallPath, Lock, Owner};
use support::time::with_timeout;

use crate::fixture::{World, assert_refused};

async fn enter(lock: Lock) -> Result<()> {
    with_timeout("a grant or a refusal", lock.call(async |_| Ok(()))).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn nested_transaction_is_refused_at_once() -> Result<()> {
    let world = World::new().await?;
    let (host, lock) = (&world.a, world.a.client.lock("a"));
    let inner = || host.touch(lock.clone());
    let _busy = world.b.client.lock("busy").await?;
    let guard = host.client.lock("b").await?;
    let outer = lock.transaction(&host.fenced(), async |_| {
        for result in [
            inner().await,
            lock.call(|_| inner()).await,
            lock.call_to_completion(|_| inner()).await,
            tokio::spawn(CallPath::current().scope(inner())).await?,
            host.touch(host.client.lock("busy")).await,
            guard.transaction(&host.pool, async |_| Ok(())).await,
            host.cache.get(&0, inner().map(|it| it.map(|()| 0))).await.map(drop),
        ] {
            assert_refused(&result, "transactions do not nest");
        }
        anyhow::Ok(CallPath::current())
    });
    let path = with_timeout("the refusals", outer).await?;
    // A task that outlives the transaction is no longer part of it.
    path.scope(lock.call_to_completion(|_| inner())).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn new_exclusive_lock_is_refused_with_its_remedy() -> Result<()> {
    let world = World::new().await?;
    let (client, cache) = (&world.a.client, &world.a.cache);
    let _busy = world.b.client.lock("b").await?;
    let write = cache.write(&0).transaction(&world.a.fenced(), async |_| {
        let remedy = "through Lock::all or an enclosing Lock::call";
        for lock in [
            client.lock("b"),
            client.fair_lock("c"),
            client.lock_any(["d", "e"]),
            client.rw_lock("f").cached::<i64>().write(),
            world.b.cache.write(&0),
        ] {
            assert_refused(&enter(lock).await, remedy);
        }
        assert_refused(
            &enter(cache.write_all([0, 1])).await,
            r#"lock "account:1" would be released"#,
        );
        assert_refused(&enter(cache.write(&1)).await, "invalidate_everywhere");
        assert_refused(
            &client.lock("c").try_lock().await.map_err(Into::into),
            remedy,
        );
        assert_refused(
            &cache.write(&0).call_to_completion(|_| enter(client.lock("b"))).await,
            remedy,
        );
        assert_refused(
            &cache.clear_everywhere().await.map_err(Into::into),
            "after the transaction",
        );
        Ok(())
    });
    write.await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn work_reenters_and_takes_shared_locks() -> Result<()> {
    let world = World::new().await?;
    let (client, cache) = (&world.a.client, &world.a.cache);
    let (any, pool) = (client.lock_any(["a", "b"]), world.a.fenced());
    let lock = Lock::all([client.lock("b"), cache.write(&0)]);
    let write = lock.transaction(&pool, async |_| {
        assert!(lock.is_held_by_caller());
        for lock in [
            lock.clone(),
            client.lock("outer"),
            client.lock("owned"),
            client.rw_lock("account:0").read(),
            client.rw_lock("other").read(),
            client.semaphore("s", 2),
        ] {
            enter(lock).await?;
        }
        assert_eq!(any.lock().await?.name(), "b");
        // The same load serves the lookups outside transactions.
        let load = || enter(client.lock("in a load")).map(|it| it.map(|()| 0));
        cache.get_with(&1, load).await?;
        CallPath::empty().scope(enter(client.lock("unrelated"))).await
    });
    let owner = Owner::new();
    let owned = owner.scope(async {
        let _guard = client.lock("owned").await?;
        client.lock("outer").call(|_| write).await
    });
    owned.await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn transaction_within_a_load_refuses_new_locks() -> Result<()> {
    let world = World::new().await?;
    let client = &world.a.client;
    let load = client.lock("a").transaction(&world.a.fenced(), async |_| {
        enter(client.lock("b")).await.map(|()| 0)
    });
    assert_refused(&world.a.cache.get(&0, load).await, "would be released");
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn load_is_refused_a_write_lock() -> Result<()> {
    let world = World::new().await?;
    let cache = &world.a.cache;
    let write = world.a.client.lock("a").transaction(&world.a.fenced(), async |_| {
        cache.get(&0, enter(cache.write(&0)).map(|it| it.map(|()| 0))).await
    });
    assert_refused(&write.await, "would be released");
    Ok(())
}

/// Outside a transaction, an owner can upgrade its read lock.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn reader_cannot_upgrade_within_the_work() -> Result<()> {
    let world = World::new().await?;
    let (client, cache) = (&world.a.client, &world.a.cache);
    let write = client
        .lock("a")
        .transaction(&world.a.fenced(), async |_| enter(cache.write(&0)).await);
    let result = Owner::new().scope(client.rw_lock("account:0").read().call(|_| write)).await;
    assert_refused(&result, "would be released");
    Ok(())
}
