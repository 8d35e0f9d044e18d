//! Input past a documented limit is refused before any request is sent.

use std::cell::Cell;
use std::future::pending;
use std::time::{Duration, UNIX_EPOCH};

use client_support::virtual_time::in_virtual_time;
use lockwright::{Client, Lock, LockError, Owner};

use crate::Result;

const MAX_NAMES: usize = 65_536;

#[tokio::test]
async fn oversized_input_is_refused() -> Result {
    let client = Client::connect("memory://").await?;
    let names = || (0..=MAX_NAMES).map(|n| n.to_string());
    let owner = |bytes| Owner::from("x".repeat(bytes));
    for error in [
        client.lock_all(names()).await.err(),
        client.lock_any(names()).await.err(),
        owner((1 << 20) + 1).scope(client.lock("a")).await.err(),
        client.inspect(&"*".repeat(4097)).await.err(),
        client.fenced("a").set(1, &"x".repeat((128 << 20) + 1)).await.err(),
    ] {
        assert!(matches!(error, Some(LockError::Refused(_))), "{error:?}");
    }

    let _guard = owner(1 << 20).scope(client.lock("a".repeat(512))).await?;
    let would_backtrack = "*a".repeat(100) + "*b*";
    assert_eq!(client.inspect(&would_backtrack).await?, []);
    Ok(())
}

async fn refusal(lock: Lock) -> String {
    let result = lock.call(async |_| Ok(())).await;
    let Err(LockError::Refused(message)) = result else {
        panic!("expected a refusal");
    };
    assert!(message.len() < 200, "{} bytes", message.len());
    message
}

#[tokio::test]
async fn a_huge_list_is_refused_before_it_is_read() {
    let client = Client::connect("memory://").await.unwrap();
    let read = Cell::new(0);
    let names = || (0..1_000_000).inspect(|_| read.set(read.get() + 1)).map(|n| n.to_string());
    let cache = client.cache::<()>("c", 1);
    for lock in [
        client.lock_all(names()),
        client.lock_any(names()),
        cache.write_all(names()),
        Lock::all(names().map(|name| client.lock(name))),
    ] {
        let combined = Lock::all([lock.clone(), client.lock("a")]);
        assert!(refusal(lock).await.contains("too many lock names"));
        assert!(refusal(combined).await.contains("too many lock names"));
    }
    let page = cache.get_many_with(names(), async |_| anyhow::Ok([])).await;
    assert!(page.unwrap_err().to_string().contains("too many lock names"));
    assert_eq!(read.get(), 5 * (MAX_NAMES + 1));

    let repeated = (0..2 * MAX_NAMES).map(|n| (n % 2).to_string());
    assert_eq!(client.lock_all(repeated).await.unwrap().name(), "0, 1");
}

#[tokio::test]
async fn a_huge_name_is_refused_in_a_short_message() {
    let client = Client::connect("memory://").await.unwrap();
    let name = "€".repeat(1 << 20);
    for lock in [
        client.lock(&name),
        client.rw_lock(&name).read(),
        client.semaphore(&name, 2),
        client.lock_all(["a", &name]),
        client.lock_any(["a", &name]),
        client.cache::<()>("a", 1).write(&name),
        client.cache::<()>(&name, 1).write("a"),
    ] {
        assert!(refusal(lock).await.contains("4096 bytes or more"));
    }
    assert!(refusal(client.lock("a".repeat(513))).await.contains("513 bytes"));
}

#[tokio::test(start_paused = true)]
async fn messages_abbreviate_a_long_list_of_names() -> Result {
    let client = Client::connect("memory://").await?;
    let limit = Duration::from_secs(1);
    let all = client.lock_all((0..1000).map(|n| format!("product:{n}")));
    let mixed = Lock::all([all.clone(), client.semaphore("pool", 2)]);
    let hang = |_| pending::<std::result::Result<(), LockError>>();

    let mut errors = vec![
        all.clone().max_hold(limit).call(hang).await.unwrap_err(),
        all.call_once(UNIX_EPOCH, hang).await.unwrap_err(),
        mixed.await?.detach(limit).await.unwrap_err(),
    ];
    let mut guard = all.lock().await?;
    errors.push(guard.downgrade().await.unwrap_err());
    errors.push(guard.release_permits(1).await.unwrap_err());
    errors.push(all.timeout(limit).await.unwrap_err());
    for error in errors {
        let message = error.to_string();
        assert!(
            message.len() < 200,
            "{} bytes: {message:.60}",
            message.len()
        );
        assert!(message.contains("product:0"), "{message}");
        if let LockError::TimedOut { lock, .. } | LockError::Interrupted { lock, .. } = error {
            assert_eq!(lock, guard.name());
        }
    }
    Ok(())
}

#[test]
fn keep_for_above_a_day_keeps_the_lock_for_a_day_and_fails() -> Result {
    in_virtual_time(async {
        let client = Client::connect("memory://").await?;
        let (day, week) = (24 * crate::HOUR, 7 * 24 * crate::HOUR);
        client.lock("exact").await?.keep_for(day).await?;
        for result in [
            client.lock("guard").await?.keep_for(week).await,
            client.lock("call").call(async |held| held.keep_for(week)).await,
            client
                .lock("write")
                .call_to_completion(async move |held| held.keep_for(week))
                .await,
            client.lock("detached").await?.detach(week).await.map(drop),
        ] {
            let is_refused =
                matches!(&result, Err(LockError::Refused(text)) if text.contains("24 hours"));
            assert!(is_refused, "{result:?}");
        }
        let held = async || {
            anyhow::Ok(Vec::from_iter(
                client.inspect("*").await?.into_iter().map(|it| it.name),
            ))
        };
        tokio::time::sleep(day - crate::SECOND).await;
        assert_eq!(held().await?, ["call", "exact", "guard", "write"]);
        tokio::time::sleep(2 * crate::SECOND).await;
        assert_eq!(held().await?, [""; 0]);
        Ok(())
    })
}
