//! Client shutdown and input validation.

use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use support::time::with_timeout;

use crate::{HOUR, MILLI, Result};

pub async fn close_releases_locks_and_fails_waiters(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let held = [
        one.lock("a").await?,
        one.rw_lock("b").read().await?,
        backend.semaphore(&one, "c", 2).await?,
    ];
    let busy = other.lock("d").await?;
    let (waiter, queued) = (
        tokio::spawn(one.lock("d").lock()),
        tokio::spawn(one.lock("a").lock()),
    );
    wait_for_waiters(&other, "d", 1).await;
    one.close().await;
    let remaining = other.inspect("*").await?;
    assert_eq!(
        remaining
            .iter()
            .map(|lock| (&*lock.name, lock.waiters.len()))
            .collect::<Vec<_>>(),
        [("d", 0)]
    );
    assert!(held.iter().all(|guard| !guard.is_held()));
    assert_eq!(
        with_timeout("the waiter", waiter).await?.err(),
        Some(LockError::Closed)
    );
    assert_eq!(
        with_timeout("the waiter", queued).await?.err(),
        Some(LockError::Closed),
        "a waiter in the local queue should fail too"
    );
    assert_eq!(
        one.lock("a").try_lock().await.err(),
        Some(LockError::Closed)
    );
    busy.unlock().await?;

    // Without `close`, the release completes in the background after the last handle is dropped.
    let last = backend.client().await;
    let guard = last.lock("a").await?;
    drop((last, guard));
    wait_until_no_locks(&other).await;
    Ok(())
}

/// Also checks that unusual but valid names and durations are accepted.
pub async fn invalid_input_is_refused(backend: &Backend) -> Result {
    let client = backend.client().await;
    let none: [&str; 0] = [];
    let refused = [
        client.lock(""),
        client.lock("x".repeat(513)),
        client.lock_all(none),
        client.lock_any(none),
        client.lock_all(["a", ""]),
        client.semaphore("a", 0),
        client.semaphore("a", 1_000_000_000),
        client.semaphore("a", 3).weight(4),
        client.semaphore("a", 3).weight(0),
        client.lock("a").weight(2),
    ];
    for lock in refused {
        assert!(
            matches!(lock.lock().await, Err(LockError::Refused(_))),
            "{lock:?}"
        );
    }
    assert!(matches!(
        client.fenced("").peek().await,
        Err(LockError::Refused(_))
    ));
    let unusual_names = [
        "a{b}c",
        "a%7Bb}c",
        "{}",
        "%",
        "*",
        "a b",
        "a\nb",
        "a:queue",
        "odd[1]",
        "\0",
        "\u{1f512}",
        "é?\\",
    ];
    let mut unusual_names = unusual_names.to_vec();
    if backend.is_redisson_cluster() {
        for name in ["a%7Bb}c", "{}"] {
            let outcome = client.lock(name).await;
            assert!(matches!(outcome, Err(LockError::Refused(_))), "{name:?}");
            unusual_names.retain(|other| *other != name);
        }
    }
    let guards = try_join_all(unusual_names.iter().map(|&name| client.lock(name).lock())).await?;
    for &name in &unusual_names {
        assert!(client.lock(name).try_lock().await?.is_none(), "{name:?}");
        assert!(
            client.inspect(name).await?.iter().any(|lock| lock.name == name),
            "{name:?}"
        );
    }
    assert_eq!(client.inspect("odd[1]").await?.len(), 1);
    assert_eq!(client.inspect("*").await?.len(), unusual_names.len());
    for guard in guards {
        guard.unlock().await?;
    }
    // The maximum duration must not overflow.
    client
        .lock("a")
        .max_hold(Duration::MAX)
        .try_lock_for(Duration::MAX)
        .await?
        .expect("the lock should be free")
        .unlock()
        .await?;
    let connect = async |configure: fn(lockwright::Connect) -> lockwright::Connect| {
        configure(Client::connect(backend.url())).await
    };
    assert!(connect(|builder| builder.lease(999 * MILLI)).await.is_err());
    assert!(connect(|builder| builder.lease(25 * HOUR)).await.is_err());
    assert!(connect(|builder| builder.namespace("a b")).await.is_err());
    assert!(connect(|builder| builder.name("web:7")).await.is_err());
    Ok(())
}

pub async fn ping_reports_health(backend: &Backend) -> Result {
    let client = backend.client().await;
    client.ping().await?;
    client.close().await;
    assert_eq!(client.ping().await, Err(LockError::Closed));
    Ok(())
}

pub async fn config_is_deserialized(backend: &Backend) -> Result {
    use lockwright::Config;
    use serde_json::{from_value, json, to_value};

    let url = backend.url();
    let config: Config = from_value(json!({ "url": url, "lease": "10s", "name": "web-7" }))?;
    assert_eq!(from_value::<Config>(to_value(&config)?)?, config);
    assert!(!format!("{config:?}").contains(&url));
    let client = config.connect().await?;
    let guard = client.lock("a").await?;
    assert!(guard.remaining().as_secs() < 10);
    assert!(client.inspect("a").await?[0].holders[0].client.starts_with("web-7"));
    for invalid in [
        json!({}),
        json!({ "url": url, "leese": "1s" }),
        json!({ "url": url, "lease": "soon" }),
    ] {
        assert!(from_value::<Config>(invalid).is_err());
    }
    Ok(())
}

pub async fn lazy_client_connects_in_the_background(backend: &Backend) -> Result {
    let client = Client::connect(backend.url()).lazy()?;
    let guard = client.lock("a").await?;
    assert!(backend.client().await.lock("a").try_lock().await?.is_none());
    Ok(guard.unlock().await?)
}

/// The URL's user does not exist on the servers that check it.
pub async fn provider_supplies_the_user_and_the_password(backend: &Backend) -> Result {
    let url = backend.url();
    let (scheme, rest) = url.split_once("://").expect("a scheme");
    let (login, address) = rest.split_once('@').unwrap_or(("default:any", rest));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let credentials = lockwright::Credentials::new(password).user(user);
    let url = match scheme {
        "memory" => url.clone(),
        "zookeeper" => format!("{scheme}://nobody:wrong@{address}&acl=open"),
        _ => format!("{scheme}://nobody:wrong@{address}"),
    };
    let provider = move || std::future::ready(anyhow::Ok(credentials.clone()));
    let client = Client::connect(url).credentials(provider).await?;
    Ok(client.lock("a").await?.unlock().await?)
}
