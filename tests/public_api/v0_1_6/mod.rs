//! What 0.1.6 added: PostgreSQL's URL option `pipeline`. It has no new items, flags or Cargo features.

use support::service::Service;

use super::*;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn pipeline_is_a_boolean_option() -> TestResult {
    let server = Service::postgres();
    let connect = |value| Client::connect(format!("{}?pipeline={value}", server.url()));
    let other = Client::connect(server.url()).await?;
    for value in ["true", "false"] {
        let client = connect(value).await?;
        let guard = client.lock("a").await?;
        assert!(other.lock("a").try_lock().await?.is_none(), "{value}");
        guard.unlock().await?;
    }
    let refused = connect("3").await;
    assert!(
        matches!(refused, Err(ConnectError::Invalid { .. })),
        "{refused:?}"
    );
    Ok(())
}
