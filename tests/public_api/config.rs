//! The keys of `Config`, and the values that they accept.

use lockwright::{Config, Credentials};

use super::*;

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

#[test]
fn config_accepts_the_output_of_templates() -> TestResult {
    let file = json!({ "url": "memory://", "lease": 30, "replicas": "2", "keep_free": "true" });
    let config: Config = serde_json::from_value(file)?;
    assert_eq!(config.lease, Some(Duration::from_secs(30)));
    assert_eq!((config.replicas, config.keep_free), (Some(2), true));
    Ok(())
}

#[test]
fn passwords_are_serialized_only_if_set_and_never_shown() -> TestResult {
    let stored = json!({ "url": "memory://", "password": "hunter2" });
    let config: Config = serde_json::from_value(stored.clone())?;
    assert_eq!(config.password.as_deref(), Some("hunter2"));
    assert_has_fields(&serde_json::to_value(&config)?, &stored);
    let plain = serde_json::to_value(Config::new("memory://"))?;
    assert_eq!(plain.get("password"), None);

    let credentials = Credentials::new("hunter2").user("web").expires_in(LONG);
    assert!(!format!("{config:?}{credentials:?}").contains("hunter2"));
    Ok(())
}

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

#[test]
fn duration_can_be_an_exact_fraction_of_an_hour() -> TestResult {
    let config = |lease| json!({ "url": "memory://", "lease": lease });
    let parse = |lease| serde_json::from_value::<lockwright::Config>(config(lease));
    assert_eq!(parse("0.001h")?, parse("3600ms")?);
    Ok(())
}
