//! A library behind a pooler that cannot prepare.

use std::future::ready;

use anyhow::Result;
use futures_util::future::try_join_all;
use support::service::Service;

use crate::fixture::{Claim, Host, World, increment};
use crate::library::{POOLER_OPTIONS, connect, query};
use crate::line::{Fault, Line};

/// Twelve writers share two server connections, on which no statement can stay prepared.
#[tokio::test]
#[ignore = "needs PgBouncer, PostgreSQL and Redis"]
async fn works_behind_pgbouncer() -> Result<()> {
    let postgres = Service::postgres();
    let (world, pgbouncer) = (World::on(&postgres).await?, Service::pgbouncer(&postgres));
    let line = Line::to(pgbouncer.port()).await;
    let pool = connect(&(world.url_at(line.port) + POOLER_OPTIONS), 4).await?;
    let host = Host::new(world.a.client.clone(), pool);
    let write = |id| {
        host.cache.write(&id).transaction(&host.fenced(), async move |tx| {
            query(
                tx,
                "UPDATE account SET balance = balance + 1 WHERE id = $1",
                &[id],
            )
            .await
        })
    };
    try_join_all((0..36).map(|it| write(it % 12))).await?;
    assert_eq!(
        world.sql("SELECT sum(balance)::bigint FROM account").await?,
        36
    );
    line.break_next_commit(Fault::Late);
    let write = host.cache.write(&0).transaction(&host.fenced(), async |tx| {
        increment(tx, 1, ready(Ok(()))).await
    });
    world.expect(Claim::Committed, &write.await).await?;
    assert_eq!(line.broken_commits(), 1);
    Ok(())
}
