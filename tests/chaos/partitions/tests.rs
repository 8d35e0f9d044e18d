//! The tests: one failover of each kind for every CI run, and many partitions for the nightly one.

use super::plan::{Length, Partition, Shape};
use super::sites::cluster::Cluster;
#[cfg(feature = "mysql")]
use super::sites::mysql::MySql;
#[cfg(feature = "postgres")]
use super::sites::postgres::Postgres;
use super::sites::proxy::Proxy;
use super::sites::redlock::Redlock;
use super::sites::sentinel::{Protection, Sentinel};
#[cfg(any(feature = "mysql", feature = "postgres"))]
use super::sites::sql::Pair;
use super::supervisor::{self, Run};
use crate::LEASE;
use crate::checker::Violation;
use crate::supervisor::PROGRESS_TIMEOUT;

/// Defines a test that runs `scenario` in a namespace.
macro_rules! partition_test {
    ($(#[$attribute:meta])* $name:ident, $scenario:expr) => {
        #[test]
        $(#[$attribute])*
        fn $name() {
            supervisor::run(concat!("partitions::tests::", stringify!($name)), $scenario);
        }
    };
}

macro_rules! nightly_test {
    ($(#[$attribute:meta])* $name:ident, $site:expr) => {
        partition_test!(
            $(#[$attribute])*
            #[ignore = "long: run by scripts/nightly partitions"]
            $name,
            async |run: Run| run.nightly($site.await).await
        );
    };
}

partition_test!(
    #[ignore = "needs root, nftables and Redis"]
    sentinel_clients_cross_a_bridge,
    async |run: Run| {
        let site = Sentinel::start(Protection::EveryReplica).await;
        run.once(site, Shape::Bridge).await;
    }
);

partition_test!(
    #[ignore = "needs root, nftables and Redis"]
    cluster_survives_an_isolated_primary,
    async |run: Run| run.once(Cluster::with_replicas().await, Shape::Isolated).await
);

partition_test!(
    #[ignore = "needs root, nftables and Redis"]
    sentinel_with_default_url_survives_an_isolated_primary,
    async |run: Run| {
        let site = Sentinel::start(Protection::Default).await;
        run.once(site, Shape::Isolated).await;
    }
);

partition_test!(
    #[ignore = "needs root, nftables and Redis"]
    cluster_with_default_url_survives_an_isolated_primary,
    async |run: Run| run.once(Cluster::with_default_url().await, Shape::Isolated).await
);

partition_test!(
    #[ignore = "needs root, nftables and Redis"]
    redlock_survives_an_isolated_server,
    async |run: Run| run.once(Redlock::start().await, Shape::Isolated).await
);

partition_test!(
    #[ignore = "needs root, nftables and Redis"]
    proxy_with_default_url_survives_an_isolated_primary,
    async |run: Run| run.once(Proxy::start().await, Shape::Isolated).await
);

nightly_test!(
    sentinel_with_every_replica_nightly,
    Sentinel::start(Protection::EveryReplica)
);
nightly_test!(
    sentinel_with_some_replicas_nightly,
    Sentinel::start(Protection::SomeReplicas)
);
nightly_test!(
    sentinel_with_default_url_nightly,
    Sentinel::start(Protection::Default)
);
nightly_test!(
    sentinel_with_hidden_replicas_nightly,
    Sentinel::start(Protection::None)
);
nightly_test!(cluster_with_replicas_nightly, Cluster::with_replicas());
nightly_test!(
    cluster_with_default_url_nightly,
    Cluster::with_default_url()
);
nightly_test!(proxy_with_default_url_nightly, Proxy::start());
nightly_test!(redlock_nightly, Redlock::start());
nightly_test!(
    #[cfg(feature = "postgres")]
    postgres_nightly,
    Pair::<Postgres>::start()
);
nightly_test!(
    #[cfg(feature = "mysql")]
    mysql_nightly,
    Pair::<MySql>::start()
);

fn isolation() -> Partition {
    Partition {
        shape: Shape::Isolated,
        length: Length::PastFailover(2 * LEASE),
    }
}

partition_test!(
    /// Judges a deployment that hides its replicas by the promise of a safe one.
    #[ignore = "long: run by scripts/nightly partitions"]
    checker_catches_a_split_brain_nightly,
    async |run: Run| {
        let site = Sentinel::start(Protection::None).await;
        let mut supervisor = run.supervise(site, PROGRESS_TIMEOUT).await;
        supervisor.run_round(isolation()).await;
        let finds = |kind: fn(&Violation) -> bool| supervisor.count(kind) > 0;
        assert!(finds(|it| matches!(it, Violation::Exclusion { .. })));
        assert!(finds(|it| matches!(it, Violation::StaleRead { .. })));
        assert!(finds(|it| matches!(it, Violation::RepeatedSlot { .. })));
        supervisor.finish();
    }
);
