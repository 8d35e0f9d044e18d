//! Turns the entries of the matrix into tests.

use std::sync::{Mutex, Weak};

use client_support::harness::{Backend, Deployment};
use futures_util::future::LocalBoxFuture;
use lockwright::{ConnectError, LockError, block_on};
use support::cluster::Cluster;
use support::sentinel::Group;
use support::service::Service;
use tokio::runtime::Builder;

use crate::Result;

/// How a backend is provided to its cases.
pub enum Setup {
    /// An in-memory backend per case, with Tokio's clock paused.
    Memory,
    /// A Redis server per case.
    Redis,
    /// Three independent Redis servers per case.
    Redlock,
    /// One server for all concurrently running cases, with a namespace per case.
    Shared(fn() -> Service),
    /// A shared PostgreSQL server behind PgBouncer, in transaction mode.
    #[cfg(feature = "postgres")]
    PgBouncer,
    /// A shared primary behind Sentinels.
    Sentinel,
    /// A shared Redis Cluster of three shards.
    Cluster,
    /// The same with Redisson's keys.
    RedissonCluster,
}

/// What a case may need, and a backend may lack. The matrix states both rather than asking the
/// library, so that a backend cannot lose a feature unnoticed.
#[derive(PartialEq, Debug)]
pub enum Feature {
    /// Caches, cached values and `keep_free`.
    Caching,
    FairRwLocks,
    FencedDelete,
    /// Also elections and slots, which are built on them.
    FencedValues,
    /// `keep_for`.
    KeptHolds,
    /// A plain lock and a read/write lock on one name.
    MixedKinds,
    PerLockLeases,
    /// Several holds of one owner, as for a downgrade or for re-entry from another client.
    RemoteReentry,
    /// Resizing and pausing a semaphore.
    Resize,
    /// Semaphores with several holders.
    Semaphores,
    /// `detach` and `release_permits`.
    Transfer,
}

/// The future is boxed so that the runner and the runtime are compiled once, not for each case.
type Case = fn(&Backend) -> LocalBoxFuture<'_, Result>;

/// Runs cases on one backend.
pub struct Runner {
    setup: Setup,
    lacks: &'static [Feature],
    shared_server: Mutex<Weak<Deployment>>,
}

impl Runner {
    pub const fn new(setup: Setup, lacks: &'static [Feature]) -> Self {
        Self {
            setup,
            lacks,
            shared_server: Mutex::new(Weak::new()),
        }
    }

    fn shared(&self, name: &str, start: impl FnOnce() -> Deployment) -> Backend {
        Backend::service(&self.shared_server, start, name)
    }

    /// Runs one case on a new runtime. `name` serves as a namespace, so it must be unique.
    pub fn run(&self, name: &str, needs: &[Feature], case: Case) -> Result {
        let backend = match self.setup {
            Setup::Memory => Backend::memory(),
            Setup::Redis => Backend::redis(),
            Setup::Redlock => Backend::redlock(),
            Setup::Shared(start) => self.shared(name, || Deployment::Service(start())),
            #[cfg(feature = "postgres")]
            Setup::PgBouncer => self.shared(name, || {
                let server = Service::postgres();
                Deployment::Pooled {
                    pooler: Service::pgbouncer(&server),
                    _server: server,
                }
            }),
            Setup::Sentinel => {
                self.shared(name, || Deployment::Sentinel(block_on(Group::start(0))))
            }
            Setup::Cluster => {
                self.shared(name, || Deployment::Cluster(block_on(Cluster::start(3, 0))))
            }
            Setup::RedissonCluster => self.shared(name, || {
                Deployment::RedissonCluster(block_on(Cluster::start(3, 0)))
            }),
        };
        let runtime = match self.setup {
            Setup::Memory => {
                Builder::new_current_thread().enable_all().start_paused(true).build()?
            }
            _ => Builder::new_multi_thread().enable_all().worker_threads(2).build()?,
        };
        let outcome = runtime.block_on(case(&backend));
        if let Some(missing) = needs.iter().find(|feature| self.lacks.contains(feature)) {
            assert_refused(outcome, missing);
            return Ok(());
        }
        outcome
    }
}

fn assert_refused(outcome: Result, missing: &Feature) {
    let Err(error) = outcome else {
        panic!("the case passed, although it needs {missing:?} and the backend lacks that");
    };
    println!("refused for lack of {missing:?}: {error}");
    let is_refused = matches!(error.downcast_ref(), Some(LockError::Refused(_)))
        || matches!(error.downcast_ref(), Some(ConnectError::Refused(_)));
    assert!(is_refused, "expected a refusal, got {error:?}");
}

/// Declares a module that runs every case on one backend, unless `runs` names the lists of cases.
/// `$attribute` applies to each test.
macro_rules! backend {
    (#[$attribute:meta] $name:ident, $setup:expr $(, lacks: $features:tt)?) => {
        backend!(#[$attribute] $name, $setup, runs: [direct_cases, proxied_cases] $(, lacks: $features)?);
    };
    (#[$attribute:meta] $name:ident, $setup:expr, runs: [$($cases:ident),+] $(, lacks: [$($feature:ident,)*])?) => {
        mod $name {
            use super::*;
            use crate as cases;
            use crate::runner::Runner;

            static RUNNER: Runner = Runner::new($setup, &[$($(crate::runner::Feature::$feature),*)?]);

            $($cases!($attribute);)+
        }
    };
}

/// Declares a test for each case, using the enclosing module's `RUNNER`. That module imports the
/// parent of each `$module` as `cases`.
macro_rules! case_tests {
    (#[$attribute:meta] $($module:ident: [$($case:ident $(: $need:ident $(+ $more:ident)*)?,)*],)*) => {
        $(mod $module {
            $(#[test]
            #[$attribute]
            fn $case() -> crate::Result {
                let needs = [$(crate::runner::Feature::$need $(, crate::runner::Feature::$more)*)?];
                super::RUNNER.run(stringify!($case), &needs, |backend| Box::pin(super::cases::$module::$case(backend)))
            })*
        })*
    };
}

pub(crate) use {backend, case_tests};
