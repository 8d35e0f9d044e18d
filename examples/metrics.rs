//! Exports wait times, hold times and losses in the Prometheus text format.
//!
//! A service would serve this output at `/metrics`. `deploy/` has a Grafana dashboard and alerts.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::Client;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};

mod support;

#[tokio::main]
async fn main() -> Result<()> {
    // Without buckets, the exporter gives no `_bucket` series, which two panels of the dashboard need.
    let buckets = [0.001, 0.01, 0.1, 1.0, 10.0, 60.0, 600.0];
    let builder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Prefix("lockwright_".into()), &buckets)?;
    let prometheus = builder.install_recorder()?; // install it before connecting

    let client = Client::connect(support::url()).await?;
    let customers = (0..20).map(async |_| {
        let work = async |_| {
            tokio::time::sleep(Duration::from_millis(5)).await;
            anyhow::Ok(())
        };
        client.lock("stock").call(work).await
    });
    try_join_all(customers).await?;
    print!("{}", prometheus.render());
    Ok(())
}
