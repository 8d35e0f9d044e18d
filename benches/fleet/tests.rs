//! Plants faults that the fleet benchmark's checker must find.

mod checker;

use anyhow::Result;
use lockwright::Client;

use self::checker::{Checker, Findings, Resource, Row};

#[tokio::test]
async fn finds_the_stale_read_after_a_write_without_the_lock() -> Result<()> {
    let (checker, row) = (Checker::default(), Row::default());
    let cache = Client::connect("memory://").await?.cache("rows", 10);
    let lookup = async || cache.get("a", async { anyhow::Ok(row.load()) }).await.map(|it| *it);

    checker.read(&row, lookup()).await?;
    row.acknowledge(cache.write("a").call(|_| async { anyhow::Ok(row.commit()) }).await?);
    checker.read(&row, lookup()).await?;
    assert_eq!(checker.take(), Findings::default());

    row.acknowledge(row.commit());
    checker.read(&row, lookup()).await?;
    assert_eq!(checker.take().stale_reads, 1);
    Ok(())
}

#[tokio::test]
async fn finds_overlaps_and_tokens_that_do_not_rise() {
    let (checker, resource) = (Checker::default(), Resource::default());
    for (token, expected) in [(1, 0), (3, 0), (3, 1), (2, 1)] {
        checker.occupy(&resource, token, async {}).await;
        assert_eq!(checker.take().overlaps, expected, "token {token}");
    }
    checker.occupy(&resource, 4, checker.occupy(&resource, 5, async {})).await;
    assert_eq!(checker.take().overlaps, 1);
}
