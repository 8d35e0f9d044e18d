//! Each released build and the current one share locks and data on every backend.

#[cfg(feature = "older-releases")]
mod with_0_1_0_first {
    both_directions!(common, v0_1_0_first, "scenarios.rs");
    use common::run;
    on_backends!(redis, redisson, postgres, etcd); // and `first_zookeeper.rs`

    mod many_readers {
        use v0_1_0_first as released;
        include!("many_readers.rs");
    }

    mod long_queue {
        use v0_1_0_first as released;
        include!("long_queue.rs");
    }
}

#[cfg(feature = "older-releases")]
mod with_0_1_0 {
    both_directions!(common, v0_1_0, "scenarios.rs");
    both_directions!(added, v0_1_0, "scenarios_0_1_0.rs");
    on_backends!(redis, redisson, postgres, mysql, etcd, zookeeper);

    async fn run(url: &str) -> anyhow::Result<()> {
        common::run(url).await?;
        added::run(url).await
    }

    mod many_readers {
        use v0_1_0 as released;
        include!("many_readers.rs");
    }

    mod job_runners {
        use v0_1_0 as released;
        include!("job_runners.rs");
        on_backends!(redis, postgres, mysql);
    }
}

#[cfg(feature = "older-releases")]
mod with_0_1_1 {
    both_directions!(common, v0_1_1, "scenarios.rs");
    both_directions!(added_earlier, v0_1_1, "scenarios_0_1_0.rs");
    both_directions!(added, v0_1_1, "scenarios_0_1_1.rs");
    on_backends!(
        redis,
        redis_cluster,
        redisson,
        redisson_cluster,
        postgres,
        mysql,
        etcd,
        zookeeper
    );

    async fn run(url: &str) -> anyhow::Result<()> {
        common::run(url).await?;
        added_earlier::run(url).await?;
        added::run(url).await
    }

    mod many_readers {
        use v0_1_1 as released;
        include!("many_readers.rs");
    }

    mod volume_leases {
        both_directions!(caches, v0_1_1, "volume_leases.rs");
        use caches::run;
        on_backends!(redis, postgres, mysql);
    }
}

#[cfg(feature = "older-releases")]
mod with_0_1_2 {
    both_directions!(common, v0_1_2, "scenarios.rs");
    both_directions!(since_0_1_0, v0_1_2, "scenarios_0_1_0.rs");
    both_directions!(since_0_1_1, v0_1_2, "scenarios_0_1_1.rs");
    both_directions!(added, v0_1_2, "scenarios_0_1_2.rs");
    on_backends!(
        redis,
        redis_cluster,
        redisson,
        redisson_cluster,
        postgres,
        mysql,
        etcd,
        zookeeper
    );

    async fn run(url: &str) -> anyhow::Result<()> {
        common::run(url).await?;
        since_0_1_0::run(url).await?;
        since_0_1_1::run(url).await?;
        added::run(url).await
    }

    mod many_readers {
        use v0_1_2 as released;
        include!("many_readers.rs");
    }

    mod volume_leases {
        both_directions!(caches, v0_1_2, "volume_leases.rs");
        use caches::run;
        on_backends!(redis, postgres, mysql);
    }
}

#[cfg(feature = "older-releases")]
mod with_0_1_3 {
    both_directions!(common, v0_1_3, "scenarios.rs");
    both_directions!(since_0_1_0, v0_1_3, "scenarios_0_1_0.rs");
    both_directions!(since_0_1_1, v0_1_3, "scenarios_0_1_1.rs");
    both_directions!(since_0_1_2, v0_1_3, "scenarios_0_1_2.rs");
    on_backends!(
        redis,
        redis_tls,
        redis_cluster,
        redisson,
        redisson_cluster,
        postgres,
        mysql,
        etcd,
        zookeeper
    );

    async fn run(url: &str) -> anyhow::Result<()> {
        common::run(url).await?;
        since_0_1_0::run(url).await?;
        since_0_1_1::run(url).await?;
        since_0_1_2::run(url).await
    }

    mod many_readers {
        use v0_1_3 as released;
        include!("many_readers.rs");
    }

    mod volume_leases {
        both_directions!(caches, v0_1_3, "volume_leases.rs");
        use caches::run;
        on_backends!(redis, postgres, mysql);
    }

    mod signals {
        both_directions!(caches, v0_1_3, "signals.rs");
        use caches::run;
        on_backends!(redis, postgres, mysql, etcd, zookeeper);
    }
}

#[cfg(feature = "older-releases")]
mod with_0_1_4 {
    both_directions!(common, v0_1_4, "scenarios.rs");
    both_directions!(since_0_1_0, v0_1_4, "scenarios_0_1_0.rs");
    both_directions!(since_0_1_1, v0_1_4, "scenarios_0_1_1.rs");
    both_directions!(since_0_1_2, v0_1_4, "scenarios_0_1_2.rs");
    both_directions!(added, v0_1_4, "scenarios_0_1_4.rs");
    on_backends!(
        redis,
        redis_tls,
        redis_cluster,
        redisson,
        redisson_cluster,
        postgres,
        mysql,
        etcd,
        zookeeper
    );

    async fn run(url: &str) -> anyhow::Result<()> {
        common::run(url).await?;
        since_0_1_0::run(url).await?;
        since_0_1_1::run(url).await?;
        since_0_1_2::run(url).await?;
        added::run(url).await
    }

    mod many_readers {
        use v0_1_4 as released;
        include!("many_readers.rs");
    }

    mod long_queue {
        use v0_1_4 as released;
        include!("long_queue.rs");
    }

    mod volume_leases {
        both_directions!(caches, v0_1_4, "volume_leases.rs");
        use caches::run;
        on_backends!(redis, postgres, mysql);
    }

    mod signals {
        both_directions!(caches, v0_1_4, "signals.rs");
        use caches::run;
        on_backends!(redis, postgres, mysql, etcd, zookeeper);
    }

    mod reconnects {
        both_directions!(caches, v0_1_4, "reconnects.rs");
        use caches::run;
        on_backends!(redis, postgres, mysql);
    }
}

/// Tests what 0.1.5 has, with that release or a later one.
macro_rules! features_of_0_1_5 {
    ($release:ident) => {
        both_directions!(common, $release, "scenarios.rs");
        both_directions!(since_0_1_0, $release, "scenarios_0_1_0.rs");
        both_directions!(since_0_1_1, $release, "scenarios_0_1_1.rs");
        both_directions!(since_0_1_2, $release, "scenarios_0_1_2.rs");
        both_directions!(since_0_1_4, $release, "scenarios_0_1_4.rs");
        both_directions!(since_0_1_5, $release, "scenarios_0_1_5.rs");
        on_backends!(
            redis,
            redis_tls,
            redis_cluster,
            redisson,
            redisson_cluster,
            postgres,
            mysql,
            etcd,
            zookeeper
        );

        async fn run(url: &str) -> anyhow::Result<()> {
            common::run(url).await?;
            since_0_1_0::run(url).await?;
            since_0_1_1::run(url).await?;
            since_0_1_2::run(url).await?;
            since_0_1_4::run(url).await?;
            since_0_1_5::run(url).await
        }

        mod many_readers {
            use $release as released;
            include!("many_readers.rs");
        }

        mod far_waiters {
            mod upgrade {
                use {lockwright as second_build, $release as first_build};
                include!("far_waiters.rs");
            }

            mod rollback {
                use {lockwright as first_build, $release as second_build};
                include!("far_waiters.rs");
            }
        }

        mod volume_leases {
            both_directions!(caches, $release, "volume_leases.rs");
            use caches::run;
            on_backends!(redis, postgres, mysql);
        }

        mod signals {
            both_directions!(caches, $release, "signals.rs");
            use caches::run;
            on_backends!(redis, postgres, mysql, etcd, zookeeper);
        }

        mod reconnects {
            both_directions!(caches, $release, "reconnects.rs");
            use caches::run;
            on_backends!(redis, postgres, mysql);
        }

        mod fail_fast {
            both_directions!(outages, $release, "fail_fast.rs");
            use outages::run;
            on_backends!(redis, postgres, mysql);
        }

        mod sockets {
            use super::common::run;
            on_backends!(postgres_socket, mysql_socket);
        }
    };
}

/// Tests contending writes, and the option `pipeline`.
macro_rules! added_in_0_1_6 {
    ($release:ident) => {
        mod writes {
            both_directions!(contention, $release, "writes.rs");
            use contention::run;
            on_backends!(
                redis,
                redis_cluster,
                redisson,
                postgres,
                mysql,
                etcd,
                zookeeper
            );
        }

        mod pipeline {
            on_backends!(postgres);

            async fn run(url: &str) -> anyhow::Result<()> {
                super::common::run(&format!("{url}?pipeline=false")).await
            }
        }
    };
}

/// Tests a write under a guard.
macro_rules! added_in_0_1_7 {
    ($release:ident) => {
        mod guards {
            both_directions!(writes, $release, "scenarios_0_1_7.rs");
            use writes::run;
            on_backends!(redis, postgres, mysql);
        }
    };
}

#[cfg(feature = "older-releases")]
mod with_0_1_5 {
    features_of_0_1_5!(v0_1_5);
}

#[cfg(feature = "older-releases")]
mod with_0_1_6 {
    features_of_0_1_5!(v0_1_6);
    added_in_0_1_6!(v0_1_6);
}

#[cfg(feature = "older-releases")]
mod with_0_1_7 {
    features_of_0_1_5!(v0_1_7);
    added_in_0_1_6!(v0_1_7);
    added_in_0_1_7!(v0_1_7);

    mod receipts {
        use v0_1_7 as released;
        include!("receipts.rs");
        on_backends!(redis, redis_cluster);
    }
}

/// Tests receipts, and that probes raise no false alarm.
macro_rules! added_in_0_1_8 {
    ($release:ident) => {
        mod cycles {
            use $release as released;
            include!("cycles.rs");
            on_backends!(redis, postgres, mysql, etcd, zookeeper);
        }

        mod lost_replies {
            both_directions!(receipts, $release, "lost_replies.rs");
            use receipts::run;
            on_backends!(redis);
        }
    };
}

#[cfg(feature = "older-releases")]
mod with_0_1_8 {
    features_of_0_1_5!(v0_1_8);
    added_in_0_1_6!(v0_1_8);
    added_in_0_1_7!(v0_1_8);
    added_in_0_1_8!(v0_1_8);

    mod fair_queue {
        use v0_1_8 as released;
        const BUILDS_THAT_REJOIN: &[Build] = &[Current];
        include!("fair_queue.rs");
    }
}

/// Tests that waiters rejoin a fair queue, that both builds find one deadlock, and that writers repair
/// caches after a failover.
macro_rules! added_in_0_1_9 {
    ($release:ident) => {
        mod fair_queue {
            use $release as released;
            const BUILDS_THAT_REJOIN: &[Build] = &[Released, Current];
            include!("fair_queue.rs");
        }

        mod shared_cycle {
            use $release as released;
            include!("shared_cycle.rs");
            on_backends!(redis, postgres, mysql);
        }

        mod failover_of_a_released_writer {
            use {lockwright as reading_build, $release as writing_build};
            include!("failovers.rs");
        }

        mod failover_of_a_current_writer {
            use {lockwright as writing_build, $release as reading_build};
            include!("failovers.rs");

            #[tokio::test]
            async fn proxy() -> anyhow::Result<()> {
                run(Route::Proxy).await
            }
        }
    };
}

#[cfg(feature = "older-releases")]
mod with_0_1_9 {
    features_of_0_1_5!(v0_1_9);
    added_in_0_1_6!(v0_1_9);
    added_in_0_1_7!(v0_1_9);
    added_in_0_1_8!(v0_1_9);
    added_in_0_1_9!(v0_1_9);
}

mod with_0_1_10 {
    features_of_0_1_5!(v0_1_10);
    added_in_0_1_6!(v0_1_10);
    added_in_0_1_7!(v0_1_10);
    added_in_0_1_8!(v0_1_10);
    added_in_0_1_9!(v0_1_10);

    mod invalidation {
        both_directions!(caches, v0_1_10, "scenarios_0_1_10.rs");
        use caches::run;
        on_backends!(
            redis,
            redis_tls,
            redis_cluster,
            postgres,
            mysql,
            etcd,
            zookeeper
        );
    }

    #[tokio::test]
    async fn failover_of_a_released_writer_behind_a_proxy() -> anyhow::Result<()> {
        failover_of_a_released_writer::run(support::failover::Route::Proxy).await
    }
}
