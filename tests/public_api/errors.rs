//! Errors and serialized forms.

use lockwright::{Config, Detached, LossReason, WithError};

use crate::*;

#[test]
fn errors_keep_their_variants_and_conversions() {
    for (reason, text) in [
        (LossReason::Expired, "expired"),
        (LossReason::MaxHold, "max_hold"),
        (LossReason::Forgotten, "forgotten"),
        (LossReason::Closed, "closed"),
    ] {
        assert_eq!(reason.as_str(), text);
        let output = Some(7);
        let error = WithError::Lost { reason, output };
        assert!(!error.is_retryable());
        assert_eq!(error.clone().into_output(), output);
        assert_eq!(LockError::from(error), LockError::Lost);
    }
    for (error, is_retryable) in [
        (LockError::Unavailable(String::new()), true),
        (LockError::Refused(String::new()), false),
        (LockError::Deadlock, false),
        (LockError::Lost, false),
        (LockError::Closed, false),
    ] {
        assert_eq!(error.is_retryable(), is_retryable);
        let acquire = WithError::<u8>::from(error.clone());
        assert_eq!(acquire, WithError::Acquire(error.clone()));
        assert_eq!(acquire.is_retryable(), is_retryable);
        assert_eq!(acquire.clone().into_output(), None);
        assert_eq!(LockError::from(acquire), error);

        let not_kept = WithError::NotKept {
            error: error.clone(),
            output: 7,
        };
        assert!(!not_kept.is_retryable());
        assert_eq!(not_kept.clone().into_output(), Some(7));
        assert_eq!(LockError::from(not_kept), error);
    }
    assert!(ConnectError::Unavailable(String::new()).is_retryable());
    assert!(!ConnectError::Invalid(String::new()).is_retryable());
    assert!(!ConnectError::Refused(String::new()).is_retryable());
}

#[tokio::test]
async fn config_keeps_its_keys() -> TestResult {
    let stored = json!({
        "url": "memory://?name=from-url", "lease": "2m", "unavailable_after": "500ms",
        "namespace": "shop", "name": "web", "replicas": 0, "keep_free": true,
    });
    let config: Config = serde_json::from_value(stored.clone())?;
    assert_has_fields(&serde_json::to_value(&config)?, &stored);
    assert_eq!(config.lease, Some(Duration::from_secs(120)));
    assert!(!format!("{config:?}").contains("memory://"));
    let client = config.connect().await?;
    let _guard = client.lock("a").await?;
    let seen = client.inspect("a").await?.remove(0);
    assert!(seen.holders[0].client.starts_with("web"));

    let parse = serde_json::from_value::<Config>;
    assert_eq!(parse(json!({ "url": "x" }))?, Config::new("x"));
    assert!(parse(json!({ "url": "x", "leese": "1s" })).is_err());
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
