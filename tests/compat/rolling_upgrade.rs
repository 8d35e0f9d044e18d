//! Each released build and the current one share locks and data on every backend.

#[path = "../support/mod.rs"]
mod support;

/// The builds have distinct types, so the scenarios in `$file` are compiled for each direction.
macro_rules! both_directions {
    ($name:ident, $release:ident, $file:literal) => {
        mod $name {
            mod upgrade {
                use {lockwright as second_build, $release as first_build};
                include!($file);
            }

            mod rollback {
                use {lockwright as first_build, $release as second_build};
                include!($file);
            }

            /// The released build goes first, so that it is the one that installs any schema.
            pub async fn run(url: &str) -> anyhow::Result<()> {
                upgrade::run(url, concat!(stringify!($name), "-upgrade")).await?;
                rollback::run(url, concat!(stringify!($name), "-rollback")).await
            }
        }
    };
}

/// Defines a test that calls `run` for Redis, and one for each named `Service`.
macro_rules! on_redis_and {
    ($($backend:ident),+) => {
        #[tokio::test(flavor = "multi_thread")]
        async fn redis() -> anyhow::Result<()> {
            let server = crate::support::server::Server::start();
            run(&server.url()).await
        }

        $(#[tokio::test(flavor = "multi_thread")]
        async fn $backend() -> anyhow::Result<()> {
            let server = crate::support::service::Service::$backend();
            run(&server.url()).await
        })+
    };
}

mod with_a99aae2 {
    both_directions!(common, a99aae2, "scenarios.rs");
    use common::run;
    on_redis_and!(redisson, postgres, etcd, zookeeper);

    mod many_readers {
        use a99aae2 as released;
        include!("many_readers.rs");
    }
}

mod with_e20b9cf {
    both_directions!(common, e20b9cf, "scenarios.rs");
    both_directions!(added, e20b9cf, "scenarios_e20b9cf.rs");
    on_redis_and!(redisson, postgres, mysql, etcd, zookeeper);

    async fn run(url: &str) -> anyhow::Result<()> {
        common::run(url).await?;
        added::run(url).await
    }

    mod many_readers {
        use e20b9cf as released;
        include!("many_readers.rs");
    }

    mod job_runners {
        use e20b9cf as released;
        include!("job_runners.rs");
        on_redis_and!(postgres, mysql);
    }
}
