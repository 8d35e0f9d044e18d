//! Locks, semaphores, owners, elections, detached holds and fenced values.

use lockwright::{Detached, Lock};

use super::*;

pub async fn check(target: &Target, a: &Client, b: &Client) -> TestResult {
    step(locks(target, a, b)).await?;
    step(fair(a, b)).await?;
    step(labels_and_combined_locks(a, b)).await?;
    step(long_labels(a, b)).await?;
    step(multi_locks_and_semaphores(target, a, b)).await?;
    step(readers(target, a, b)).await?;
    step(owners(target, a, b)).await?;
    step(fenced(target, a, b)).await?;
    if !target.is(&["etcd", "zookeeper"]) {
        step(leases_and_downgrade(a, b)).await?;
    }
    if !target.is(&["redisson"]) {
        step(elections(a, b)).await?;
    }
    if !target.is(&["redisson", "etcd", "zookeeper"]) {
        step(permits(a, b)).await?;
        step(pauses(a, b)).await?;
        step(handles_and_deletion(a, b)).await?;
    }
    Ok(())
}

async fn locks(target: &Target, a: &Client, b: &Client) -> TestResult {
    let (mine, theirs) = (a.clone().lock("m"), b.lock(String::from("m")));
    let guard = owned::<Result<Guard, LockError>>(mine.lock()).await?;
    assert!(guard.is_held() && !guard.remaining().is_zero());
    assert_eq!(guard.name(), "m");
    assert!(!format!("{mine:?}{guard:?}").is_empty());
    match guard.fence() {
        Ok(sql) => assert!(target.is(&["postgres"]) && !sql.is_empty()),
        Err(error) => assert!(!target.is(&["postgres"]) && matches!(error, LockError::Refused(_))),
    }
    assert!(
        mine.try_lock().await?.is_none(),
        "not reentrant without an owner"
    );
    assert!(owned::<Result<Option<Guard>, LockError>>(theirs.try_lock()).await?.is_none());
    let started = Instant::now();
    assert!(
        owned::<Result<Option<Guard>, LockError>>(theirs.try_lock_for(SHORT))
            .await?
            .is_none()
    );
    assert!(started.elapsed() >= SHORT);
    assert!(timeout(SHORT, theirs.lock()).await.is_err());
    snapshot_with_waiters(a, "m", 0).await?; // a cancelled acquire leaves the queue
    let first = guard.token();
    owned::<Result<(), LockError>>(guard.unlock()).await?;
    let guard = theirs.clone().await?;
    assert!(guard.token() > first);
    drop(guard);
    let guard = mine.try_lock_for(LONG).await?.expect("drop releases");
    assert_eq!(
        owned::<Result<u8, LockError>>(guard.run(ready(7))).await,
        Ok(7)
    );
    let local = std::rc::Rc::new(1); // work may borrow, need not be Send, and may be any IntoFuture
    assert_eq!(mine.lock().await?.run(async { *local }).await, Ok(1));
    mine.lock().await?.run(a.lock("inner")).await??.unlock().await?;
    assert_eq!(
        mine.max_hold(SHORT).await?.run(pending::<()>()).await,
        Err(LockError::Lost)
    );

    if !target.is(&["zookeeper"]) {
        owned::<Result<(), LockError>>(a.lock("kept").await?.keep_for(Duration::from_secs(2)))
            .await?;
        assert!(b.lock("kept").try_lock().await?.is_none());
        assert!(b.inspect("kept").await?[0].holders[0].client.ends_with("/kept"));
        b.lock("kept")
            .try_lock_for(LONG)
            .await?
            .expect("the kept hold expires")
            .unlock()
            .await?;
    }
    Ok(())
}

async fn fair(a: &Client, b: &Client) -> TestResult {
    let guard = a.fair_lock("f").await?;
    let (turn, mut tasks) = (Arc::new(AtomicU32::new(0)), Vec::new());
    for (position, client) in [b, a, b].into_iter().enumerate() {
        let (sender, mut positions) = tokio::sync::mpsc::unbounded_channel();
        let (lock, turn) = (
            client.fair_lock("f").on_wait(move |ahead: u64| _ = sender.send(ahead)),
            turn.clone(),
        );
        tasks.push(tokio::spawn(async move {
            TestResult::Ok(lock.await?.run(async { turn.fetch_add(1, SeqCst) }).await?)
        }));
        assert_eq!(positions.recv().await, Some(position as u64));
        snapshot_with_waiters(a, "f", position + 1).await?;
    }
    guard.unlock().await?;
    for (position, task) in tasks.into_iter().enumerate() {
        assert_eq!(task.await??, position as u32);
    }
    Ok(())
}

async fn labels_and_combined_locks(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("labelled").fair().label("job 7").await?;
    let seen = b.inspect("labelled").await?.remove(0);
    assert_eq!(seen.holders[0].label.as_deref(), Some("job 7"));
    let seen = serde_json::to_value(&seen)?;
    assert_has_fields(&seen, &json!({ "is_paused": false }));
    assert_has_fields(&seen["holders"][0], &json!({ "label": "job 7" }));
    guard.unlock().await?;

    let both = Lock::all([a.lock("all:1"), a.rw_lock("all:2").read()]).await?;
    assert!(b.lock("all:1").try_lock().await?.is_none());
    assert!(b.rw_lock("all:2").write().try_lock().await?.is_none());
    assert!(b.rw_lock("all:2").read().try_lock().await?.is_some());
    Ok(both.unlock().await?)
}

async fn long_labels(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("truncated").label("ü".repeat(21)).await?;
    let seen = b.inspect("truncated").await?.remove(0);
    assert_eq!(seen.holders[0].label, Some("ü".repeat(20)));
    Ok(guard.unlock().await?)
}

async fn multi_locks_and_semaphores(target: &Target, a: &Client, b: &Client) -> TestResult {
    let both = a.lock_all(["n:2", "n:1"]).await?;
    assert!(both.name().contains("n:1") && both.name().contains("n:2"));
    assert!(b.lock("n:2").try_lock().await?.is_none());
    let any = b.lock_any((1..=3).map(|n| format!("n:{n}"))).await?;
    assert_eq!(any.name(), "n:3");
    let names: Vec<_> = a.inspect("n:*").await?.into_iter().map(|lock| lock.name).collect();
    assert_eq!(names, ["n:1", "n:2", "n:3"]);
    if !target.is(&["redlock", "redisson"]) {
        let _two = a.semaphore("s", 3).weight(2).await?;
        let seen = b.inspect("s").await?.remove(0);
        assert_eq!((seen.permits, seen.holders[0].permits), (3, 2));
        assert!(b.semaphore("s", 3).weight(2).try_lock().await?.is_none());
        assert!(matches!(
            b.semaphore("s", 4).try_lock().await,
            Err(LockError::Refused(_))
        ));
        assert!(b.semaphore("s", 3).try_lock().await?.is_some());
    }
    Ok(())
}

async fn readers(target: &Target, a: &Client, b: &Client) -> TestResult {
    let (mine, theirs) = (a.rw_lock("rw").clone(), b.rw_lock("rw"));
    let both = (mine.read().await?, theirs.read().await?);
    assert!(a.inspect("rw").await?[0].holders.iter().all(|holder| holder.is_read));
    assert!(theirs.write().try_lock().await?.is_none());
    drop(both);
    let write = theirs.write().await?;
    assert!(mine.read().try_lock().await?.is_none());
    write.unlock().await?;
    if target.is(&["redisson"]) {
        return Ok(());
    }
    let (cached, loads) = (mine.cached::<u32>(), AtomicU32::new(0));
    assert!(!format!("{mine:?}{cached:?}").is_empty());
    assert!(
        cached
            .get(async { TestResult::Err("an error of our own".into()) })
            .await
            .is_err()
    );
    let load = || async { Ok(loads.fetch_add(1, SeqCst)) };
    let seen = send::<Result<Arc<u32>, LockError>>(cached.get::<LockError>(load())).await?;
    assert_eq!((*seen, *cached.clone().get(load()).await?), (0, 0));
    assert!(timeout(SHORT, cached.changed(&seen)).await.is_err());
    theirs.write().await?.unlock().await?;
    send::<()>(cached.changed(&seen)).await;
    assert_eq!(*cached.get(load()).await?, 1);
    Ok(())
}

async fn owners(target: &Target, a: &Client, b: &Client) -> TestResult {
    let owner = Owner::new();
    let text = owner.to_string();
    assert_ne!(owner, Owner::new());
    assert_ne!(Owner::from(""), Owner::from(""));
    assert_eq!(String::from(owner.clone()), text);
    assert_eq!(
        HashSet::from([
            owner.clone(),
            Owner::from(&*text),
            Owner::from(text.clone())
        ])
        .len(),
        1
    );
    assert_eq!(serde_json::to_value(&owner)?, json!(text));
    assert_eq!(serde_json::from_value::<Owner>(json!(text))?, owner);
    assert!(!format!("{owner:?}").contains(&text));
    assert_eq!(Owner::current(), None);
    assert_eq!(
        send(owner.scope(async { Owner::current() })).await,
        Some(owner.clone())
    );
    assert_eq!(
        owner.scope(async { tokio::spawn(async { Owner::current() }).await }).await?,
        None
    );
    if target.is(&["etcd", "zookeeper"]) {
        return Ok(());
    }
    let outer = owner.scope(a.lock("o")).await?;
    owner.scope(a.lock("o")).await?.unlock().await?;
    Owner::from(&*text).scope(b.lock("o")).await?.unlock().await?;
    assert!(Owner::new().scope(b.lock("o").try_lock()).await?.is_none());
    let seen = b.inspect("o").await?.remove(0);
    outer.unlock().await?;
    if target.is(&["redisson"]) {
        return Ok(());
    }
    assert_eq!(seen.holders[0].owner, Some(owner.clone()));
    assert!(!serde_json::to_string(&seen)?.contains(&text));
    let rw = a.rw_lock("upgrade");
    let _read = owner.scope(rw.read()).await?;
    owner.scope(rw.write()).await?.unlock().await?;
    let _other = b.rw_lock("upgrade").read().await?;
    assert_eq!(
        owner.scope(rw.write()).await.err(),
        Some(LockError::Deadlock)
    );
    Ok(())
}

async fn fenced(target: &Target, a: &Client, b: &Client) -> TestResult {
    if target.is(&["redlock", "redisson"]) {
        return Ok(());
    }
    let value = a.fenced("v").clone();
    assert!(!format!("{value:?}").is_empty());
    assert_eq!(
        send::<Result<Option<String>, LockError>>(value.peek()).await?,
        None
    );
    let stale = a.lock("v").await?.token();
    let guard = b.lock("v").await?;
    send::<Result<(), LockError>>(value.set(guard.token(), "1")).await?;
    let read = send::<Result<Option<String>, LockError>>(value.get(guard.token())).await?;
    assert_eq!(read.as_deref(), Some("1"));
    value.set(guard.token(), "2").await?;
    assert_eq!(value.set(stale, "3").await, Err(LockError::Lost));
    assert_eq!(b.fenced("v").peek().await?.as_deref(), Some("2"));
    Ok(())
}

async fn leases_and_downgrade(a: &Client, b: &Client) -> TestResult {
    let write = a.rw_lock("down").write().lease(100 * LEASE);
    let mut guard = write.await?;
    assert!(guard.remaining() > LEASE);
    guard.downgrade().await?;
    assert!(b.rw_lock("down").write().try_lock().await?.is_none());
    assert!(b.rw_lock("down").read().try_lock().await?.is_some());

    let job = a.lock("once");
    job.with(|held| ready(held.keep_for(100 * LEASE))).await??;
    assert!(b.lock("once").try_lock().await?.is_none());
    Ok(())
}

async fn elections(a: &Client, b: &Client) -> TestResult {
    let observer = b.election("chair");
    assert_eq!(observer.leader().await?, None);
    let term = a.election("chair").campaign("host 1").await?;
    let leader = observer.changed(None).await?.expect("a leader");
    let expected = json!({ "value": "host 1", "token": term.token() });
    assert_has_fields(&serde_json::to_value(&leader)?, &expected);
    term.unlock().await?;
    assert_eq!(observer.changed(Some(&leader)).await?, None);
    Ok(())
}

async fn permits(a: &Client, b: &Client) -> TestResult {
    let pool = b.semaphore("pool", 4);
    let mut guard = a.semaphore("pool", 4).weight(3).await?;
    assert_eq!((guard.permits(), pool.available_permits().await?), (3, 1));
    guard.release_permits(2).await?;
    assert_eq!((guard.permits(), pool.available_permits().await?), (1, 3));
    pool.resize(10).await?;
    assert_eq!(pool.available_permits().await?, 9);
    let too_large = pool.resize(u32::MAX).await;
    assert!(matches!(too_large, Err(LockError::Refused(_))));
    Ok(())
}

async fn pauses(a: &Client, b: &Client) -> TestResult {
    let (admin, pool) = (a.semaphore("paused", 2), b.semaphore("paused", 2).fair());
    assert_eq!(pool.size().await?, 2);
    admin.resize(0).await?;
    assert_eq!(pool.size().await?, 0);
    let waiter = tokio::spawn(pool.lock());
    let seen = snapshot_with_waiters(a, "paused", 1).await?;
    assert!(seen.is_paused && seen.holders.is_empty());
    assert_has_fields(&serde_json::to_value(&seen)?, &json!({ "is_paused": true }));
    admin.resize(2).await?;
    Ok(waiter.await??.unlock().await?)
}

async fn handles_and_deletion(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("moved").await?;
    let token = guard.token();
    let handle = guard.detach(100 * LEASE).await?;
    assert_eq!(b.resume(&handle).await?.token(), token);
    assert_eq!(a.resume(&handle).await.err(), Some(LockError::Lost));

    let value = a.fenced("deleted");
    value.set(1, "value").await?;
    value.delete(2).await?;
    assert_eq!(value.peek().await?, None);
    assert_eq!(value.set(1, "stale").await, Err(LockError::Lost));
    Ok(())
}

/// A handle may wait in a job queue during an upgrade. `tests/compat` resumes live ones.
#[tokio::test]
async fn stored_handles_keep_their_keys() -> TestResult {
    let client = Client::connect("memory://").await?;
    for (kind, permits) in [
        (json!("exclusive"), 1_000_000_000),
        (json!("fair"), 1_000_000_000),
        (json!("write"), 1_000_000_000),
        (json!("read"), 1),
        (json!({ "semaphore": { "limit": 5 } }), 3),
    ] {
        for lease_ms in [None, Some(45_000)] {
            let hold = json!({ "name": "a", "ticket": "web/kept:1" });
            let mut stored = json!({
                "kind": kind, "permits": permits, "lease_ms": lease_ms, "token": 64, "holds": [hold],
            });
            let handle: Detached = serde_json::from_value(stored.clone())?;
            assert_eq!(client.resume(&handle).await.err(), Some(LockError::Lost));
            assert!(!format!("{handle:?}").contains("kept"));

            let written = serde_json::to_value(&handle)?;
            assert_has_fields(&written["holds"][0], &hold);
            stored.as_object_mut().expect("an object").remove("holds");
            assert_has_fields(&written, &stored);
        }
    }
    Ok(())
}
