//! Runs a scenario as an upgrade and as a rollback.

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
