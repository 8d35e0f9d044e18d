// A write whose last reply is lost relies on its receipt, which the other build has to leave alone.
// Included by `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use support::proxy::{Fault, Proxy};
use support::time::with_timeout;

/// The receipt outlasts the test, and so does the writer's patience.
const OPTIONS: &str = "lease=60s&unavailable_after=60s";

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let port = url.rsplit(':').next().context("a port in the URL")?;
    let proxy = Arc::new(Proxy::to(port.parse()?));
    let first = first_build::Client::connect(format!("{}?{OPTIONS}", proxy.url()))
        .namespace(namespace)
        .await?;
    let second = second_build::Client::connect(url).namespace(namespace).await?;

    let (guard, link) = (first.lock("a").await?, proxy.clone());
    let write = tokio::spawn(guard.call_to_completion(async move |held| {
        link.refuse(true);
        link.inject("\r\nfinish\r\n", Fault::TruncateReply(0), 1);
        anyhow::Ok(held.token())
    }));
    let next = second.lock("a").call_to_completion(async |held| anyhow::Ok(held.token()));
    let later = with_timeout("the other build's write", next).await?;
    ensure!(proxy.clear_faults() == 0, "the write sent no `finish`");
    ensure!(!write.is_finished(), "the reply was not lost");
    ensure!(second.inspect("*").await?.is_empty(), "a receipt is listed");

    proxy.refuse(false);
    let earlier = with_timeout("the confirmation", write).await??;
    ensure!(later > earlier, "token {later} follows {earlier}");
    Ok(())
}
