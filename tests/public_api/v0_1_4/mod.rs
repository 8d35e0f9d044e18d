//! What 0.1.4 added. It has no new flags, metrics, log fields or URL options.
//! [`spawned`](crate::spawned) covers the lookups that it made compile with a boxed error.

#[cfg(feature = "cli")]
mod cli;
mod signatures;

use super::*;

async fn connect(backend: &str) -> TestResult<Client> {
    Ok(Client::connect(format!("memory://public-api-{backend}")).await?)
}

fn load(value: u8) -> impl Future<Output = Result<u8, LockError>> {
    ready(Ok(value))
}

pub async fn guard_call(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("guard-call").await?;
    let token = guard.token();
    let work = guard.call(async |held| {
        assert!(b.lock("guard-call").try_lock().await?.is_none());
        a.lock("guard-call").call(async |_| TestResult::Ok(held.token())).await
    });
    assert_eq!(work.await?, token);

    let guard = b.lock("guard-call").await?;
    let failed = guard.call(|_| ready(TestResult::<()>::Err("no paper".into()))).await;
    assert_eq!(failed.unwrap_err().to_string(), "no paper");
    Ok(a.lock("guard-call").await?.unlock().await?)
}

#[tokio::test(start_paused = true)]
async fn guard_call_is_interrupted_by_a_loss() -> TestResult {
    let client = connect("interrupted").await?;
    let guard = client.lock("a").await?;
    client.faults()?.start_outage();
    let result = guard.call(|_| pending::<Result<(), LockError>>()).await;
    assert!(
        matches!(result, Err(LockError::Interrupted { .. })),
        "{result:?}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn shorter_max_age_leaves_the_value_to_other_handles() -> TestResult {
    let cache = connect("ages").await?.cache::<u8>("prices", 1);
    let strict = cache.clone().max_age(SHORT);
    cache.get("ink", load(1)).await?;
    sleep(2 * SHORT).await;
    assert!(strict.get("ink", ready(TestResult::<u8>::Err("down".into()))).await.is_err());
    assert_eq!(cache.get_if_cached("ink"), Some(Arc::new(1)));
    assert_eq!(*strict.get("ink", load(2)).await?, 2);
    assert_eq!(cache.get_if_cached("ink"), Some(Arc::new(2)));
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn value_that_is_too_old_counts_as_removed_once_it_is_replaced() -> TestResult {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let cache = connect("replaced").await?.cache::<u8>("prices", 1).max_age(SHORT);
    cache.get("ink", load(1)).await?;
    sleep(2 * SHORT).await;
    cache.get("ink", load(2)).await?;
    let text = recorder.handle().render();
    let series = r#"lockwright_cache_invalidations_total{cache="prices",reason="max_age"} 1"#;
    assert!(text.lines().any(|line| line == series), "{text}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn inspect_does_not_list_the_messages_of_caches() -> TestResult {
    let (reader, writer) = (connect("messages").await?, connect("messages").await?);
    let write = writer.cache::<u8>("reports", 1).write("daily").label("writer");
    let mut labels = HashSet::new();
    let slow_load = async {
        tokio::spawn(write.lock());
        for _ in 0..50 {
            sleep(SHORT).await;
            let lock = writer.inspect("reports:daily").await?.remove(0);
            labels.extend(lock.waiters.into_iter().map(|it| it.label));
        }
        load(1).await
    };
    reader.cache("reports", 1).get("daily", slow_load).await?;
    assert_eq!(labels, HashSet::from([Some("writer".to_owned())]));
    Ok(())
}

/// An application sees the metrics only if its exporter uses the same series of that crate.
#[test]
fn manifest_admits_metrics_0_24_and_0_25() {
    let manifest = include_str!("../../../Cargo.toml");
    let (_, rest) = manifest.split_once("\nmetrics = { version = \">=0.24, <0.").expect("a range");
    let (first_excluded, _) = rest.split_once('"').expect("the end of the range");
    assert!(first_excluded.parse::<u32>().expect("a minor version") > 25);
}
