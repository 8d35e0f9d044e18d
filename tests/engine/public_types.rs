//! The conversions and `Debug` output of the public types.

use std::io::{self, ErrorKind};
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use lockwright::{CallPath, Client, Config, Credentials, LockError, Owner};

use crate::{Result, SECOND};

#[tokio::test(start_paused = true)]
async fn work_can_return_an_io_error() -> Result {
    let client = Client::connect("memory://").await?;
    let (lock, faults) = (client.lock("a"), client.faults()?);
    let own = lock.call(async |_| io::Result::<()>::Err(ErrorKind::NotFound.into()));
    assert_eq!(own.await.unwrap_err().kind(), ErrorKind::NotFound);

    let guard = lock.lock().await?;
    let timed_out = lock.clone().timeout(Duration::ZERO).await.unwrap_err();
    drop(guard);
    let lose = async |_| Ok::<_, LockError>(faults.lose_lock("a"));
    for (error, kind) in [
        (
            LockError::Unavailable("down".into()),
            ErrorKind::NotConnected,
        ),
        (timed_out, ErrorKind::TimedOut),
        (
            LockError::Refused("invalid".into()),
            ErrorKind::InvalidInput,
        ),
        (LockError::Deadlock, ErrorKind::Deadlock),
        (LockError::Lost, ErrorKind::Other),
        (lock.call(lose).await.unwrap_err(), ErrorKind::Other),
        (LockError::Closed, ErrorKind::Other),
    ] {
        let converted = io::Error::from(error.clone());
        assert_eq!(
            (converted.kind(), converted.to_string()),
            (kind, error.to_string())
        );
        assert_eq!(converted.downcast::<LockError>()?, error);
    }
    Ok(())
}

/// The trap that the page on errors warns of.
#[tokio::test]
async fn failure_inside_ok_completes_the_slot() -> Result {
    let (lock, slot) = (
        Client::connect("memory://").await?.lock("job"),
        SystemTime::now(),
    );
    let job = async |_| Result::<()>::Err(anyhow!("failed"));
    assert!(lock.call_once(slot, job).await.is_err());
    let wrapped = lock.call_once(slot, async |held| Ok::<_, LockError>(job(held).await));
    assert!(matches!(wrapped.await?, Some(Err(_))));
    assert!(lock.call_once(slot, job).await?.is_none());
    Ok(())
}

#[tokio::test]
async fn debug_output_has_no_secrets() -> Result {
    const SECRET: &str = "sesame";
    let url = format!("redis://app:{SECRET}@127.0.0.1?password={SECRET}");
    let settings = serde_json::json!({ "url": url, "password": SECRET });
    let config: Config = serde_json::from_value(settings)?;
    let connect = Client::connect(&url).lease(9 * SECOND).namespace("shop");
    let described = format!("{connect:?}");
    assert!(
        described.contains("9s") && described.contains("shop"),
        "{described}"
    );
    let mut output = vec![
        described,
        format!("{config:?} {:#?}", config.clone().connect()),
        format!("{:?}", Client::connect(SECRET).password(|| SECRET.into())),
        format!("{:?}", Credentials::new(SECRET).user("app")),
    ];

    // An owner lets others re-enter a lock, and the ticket of a detached lock lets them resume it.
    let client = Client::connect("memory://").password(|| SECRET.into()).await?;
    let (lock, owner) = (
        client.lock("a"),
        Owner::from(format!("0123456789abcdef-{SECRET}")),
    );
    let within = lock.call(async |held| {
        let (path, listed) = (CallPath::current(), client.inspect("*").await?);
        anyhow::Ok(format!(
            "{held:?} {path:?} {listed:?} {:?}",
            lock.lock().await?
        ))
    });
    output.push(owner.scope(within).await?);
    let cache = client.cache::<&str>("c", 1);
    cache.get_with("a", async || anyhow::Ok(SECRET)).await?;
    output.push(format!(
        "{client:?} {lock:?} {owner:?} {cache:?} {:?}",
        client.election("e")
    ));
    for text in output {
        assert!(!text.contains(SECRET), "{text}");
    }

    let detached = lock.await?.detach(SECOND).await?;
    let ticket = &client.inspect("a").await?[0].holders[0].ticket;
    assert!(!format!("{detached:?}").contains(ticket));
    Ok(())
}
