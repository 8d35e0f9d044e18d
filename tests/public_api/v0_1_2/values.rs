//! Settings, slots and errors.

use lockwright::Config;

use super::*;

#[test]
fn current_slot_is_a_multiple_of_the_period() -> TestResult {
    let slot = current_slot(Duration::from_secs(3600))?.duration_since(UNIX_EPOCH)?;
    assert!(slot.as_millis().is_multiple_of(3_600_000));
    assert!(slot.abs_diff(UNIX_EPOCH.elapsed()?) < Duration::from_secs(7200));
    assert!(matches!(
        current_slot(Duration::ZERO),
        Err(LockError::Refused(_))
    ));
    Ok(())
}

#[test]
fn only_lock_errors_of_a_lookup_are_retryable() {
    let is_retryable = |error: LockError| LoadError::<String>::from(error).is_retryable();
    assert!(is_retryable(LockError::Lost) && !is_retryable(LockError::Closed));
    assert!(!LoadError::Load(Arc::new("down")).is_retryable());
}

#[test]
fn config_accepts_the_output_of_templates() -> TestResult {
    let file = json!({ "url": "memory://", "lease": 30, "replicas": "2", "keep_free": "true" });
    let config: Config = serde_json::from_value(file)?;
    assert_eq!(config.lease, Some(Duration::from_secs(30)));
    assert_eq!((config.replicas, config.keep_free), (Some(2), true));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn url_accepts_bare_seconds_and_foreign_options() -> TestResult {
    let url = "memory://?lease=3000&pool_size=5&socket_timeout=1&charset=utf8";
    let guard = Client::connect(url).await?.lock("a").await?;
    assert!((2900..=3000).contains(&guard.remaining().as_secs()));
    Ok(())
}

#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn url_accepts_credentials_as_options() -> TestResult {
    let server = support::server::Server::start_with(&["--requirepass", "sesame"]);
    let client = Client::connect(server.url() + "?user=default&password=sesame").await?;
    Ok(client.lock("a").await?.unlock().await?)
}
