//! Settings and errors.

use std::io::{self, ErrorKind};

use lockwright::Config;

use super::*;

#[tokio::test]
async fn min_cache_window_keeps_its_name_and_range() -> TestResult {
    for requests in [2, 4096] {
        Client::connect(format!("memory://?min_cache_window={requests}")).await?;
        Client::connect("memory://").min_cache_window(requests).await?;
        for value in [json!(requests), json!(requests.to_string())] {
            let file = json!({ "url": "memory://", "min_cache_window": value });
            let config: Config = serde_json::from_value(file)?;
            assert_eq!(config.min_cache_window, Some(requests));
            let written = serde_json::to_value(&config)?;
            assert_has_fields(&written, &json!({ "min_cache_window": requests }));
            config.connect().await?;
        }
    }
    let refused = Client::connect("memory://?min_cache_window=0").await;
    assert!(matches!(refused, Err(ConnectError::Invalid(_))));
    Ok(())
}

/// Earlier releases reject the key.
#[test]
fn unset_min_cache_window_is_not_written() -> TestResult {
    let config: Config = serde_json::from_value(json!({ "url": "memory://" }))?;
    assert_eq!(serde_json::to_value(config)?.get("min_cache_window"), None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lock_errors_keep_their_io_kinds() -> TestResult {
    let client = connect("io").await?;
    let (lock, faults) = (client.lock("a"), client.faults()?);
    let interrupted = lock.call(async |_| Ok::<_, LockError>(faults.lose_lock("a"))).await;
    let _guard = lock.lock().await?;
    let timed_out = lock.timeout(SHORT).await;
    for (error, kind) in [
        (
            LockError::Unavailable("down".into()),
            ErrorKind::NotConnected,
        ),
        (timed_out.unwrap_err(), ErrorKind::TimedOut),
        (
            LockError::Refused("invalid".into()),
            ErrorKind::InvalidInput,
        ),
        (LockError::Deadlock, ErrorKind::Deadlock),
        (LockError::Lost, ErrorKind::Other),
        (interrupted.unwrap_err(), ErrorKind::Other),
        (LockError::Closed, ErrorKind::Other),
    ] {
        let converted = io::Error::from(error.clone());
        assert_eq!(converted.kind(), kind, "{error}");
        assert_eq!(converted.downcast::<LockError>()?, error);
    }
    Ok(())
}
