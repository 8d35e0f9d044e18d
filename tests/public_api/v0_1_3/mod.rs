//! What 0.1.3 added. It has no new signatures.

#[cfg(feature = "cli")]
mod cli;

use support::logs;

use super::*;

async fn connect(backend: &str, name: &str) -> TestResult<Client> {
    Ok(Client::connect(format!("memory://public-api-{backend}")).name(name).await?)
}

async fn take_over(backend: &str) -> TestResult {
    let crashed = connect(backend, "crashed").await?;
    let _guard = crashed.lock("jobs").await?;
    crashed.faults()?.start_outage();
    connect(backend, "survivor").await?.lock("jobs").call(async |_| Ok(())).await
}

#[tokio::test(start_paused = true)]
async fn takeover_keeps_its_log_fields() -> TestResult {
    let _collecting = logs::collect();
    take_over("logged").await?;
    let parts = [
        "WARN lockwright::telemetry:",
        r#" lock="jobs""#,
        r#" holder="crashed-"#,
    ];
    let lines = logs::thread_lines();
    assert!(
        lines.iter().any(|line| parts.iter().all(|it| line.contains(it))),
        "{lines:?}"
    );
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn takeover_keeps_its_metric() -> TestResult {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    take_over("counted").await?;
    let text = recorder.handle().render();
    assert!(text.contains("lockwright_takeovers_total 1\n"), "{text}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_may_block_a_writer_for_most_of_a_lease() -> TestResult {
    let reader = connect("slow", "reader").await?.cache::<u8>("reports", 1);
    let writer = connect("slow", "writer").await?.cache::<u8>("reports", 1);
    let load = async {
        sleep(Duration::from_secs(25)).await;
        Ok::<_, LockError>(1)
    };
    let write = async {
        sleep(SHORT).await;
        Ok::<_, LockError>(writer.write("daily").await?.unlock().await?)
    };
    let (value, ()) = tokio::try_join!(reader.get("daily", load), write)?;
    assert_eq!((*value, reader.get_if_cached("daily")), (1, None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lookup_within_an_awaited_lock_waits_for_a_slow_write() -> TestResult {
    let (runner, writer) = (
        connect("jobs", "runner").await?,
        connect("jobs", "writer").await?,
    );
    let cache = runner.cache::<u8>("prices", 1);
    let guard = writer.cache::<u8>("prices", 1).write("ink").await?;
    tokio::spawn(guard.run(sleep(Duration::from_secs(60))));
    let job = || {
        runner
            .fair_lock("jobs")
            .call(|_| cache.get("ink", ready(Ok::<_, LockError>(1))))
    };
    assert_eq!(tokio::try_join!(job(), job())?, (Arc::new(1), Arc::new(1)));
    Ok(())
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_accepts_the_options_of_providers_and_sqlx() -> TestResult {
    let server = support::service::Service::postgres();
    for option in [
        "supa=base-pooler.x",
        "workaround=supabase-pooler.vercel",
        "uselibpqcompat=true",
        "ssl-mode=disable",
    ] {
        let client = Client::connect(format!("{}?{option}", server.url())).await?;
        client.lock("a").await?.unlock().await?;
    }
    Ok(())
}
