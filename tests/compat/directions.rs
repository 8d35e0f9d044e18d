//! Runs a scenario as an upgrade and as a rollback.

/// Gives the release's `Fenced::get` its current name.
pub trait Peek {
    async fn peek(&self) -> Result<Option<String>, released::LockError>;
}

impl Peek for released::Fenced {
    async fn peek(&self) -> Result<Option<String>, released::LockError> {
        self.get().await
    }
}

/// Defines the module `$name` from `scenarios/$name.rs`, which uses `first_build` and `second_build`.
/// The builds have distinct types, so the file is compiled for each direction.
macro_rules! both_directions {
    // The file has its own tests.
    ($name:ident, own tests) => {
        mod $name {
            both_directions!(@include $name);
        }
    };
    // The file has a function `run(url, namespace)`, which becomes a test on each `$backend`.
    ($name:ident $(on $($backend:ident),+)?) => {
        mod $name {
            both_directions!(@include $name);
            $(on_backends!($($backend),+);)?

            /// The released build goes first, so that it is the one that installs any schema.
            pub async fn run(url: &str) -> anyhow::Result<()> {
                upgrade::run(url, concat!(stringify!($name), "-upgrade")).await?;
                rollback::run(url, concat!(stringify!($name), "-rollback")).await
            }
        }
    };
    (@include $name:ident) => {
        pub mod upgrade {
            use {lockwright as second_build, released as first_build};
            #[allow(unused_imports, reason = "only some scenarios read a value")]
            use crate::directions::Peek;
            include!(concat!("scenarios/", stringify!($name), ".rs"));
        }

        pub mod rollback {
            use {lockwright as first_build, released as second_build};
            #[allow(unused_imports, reason = "only some scenarios read a value")]
            use crate::directions::Peek;
            include!(concat!("scenarios/", stringify!($name), ".rs"));
        }
    };
}
