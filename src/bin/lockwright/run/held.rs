//! The guards of one `run`, treated as one. A nested `run` needs a guard for each owner.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use lockwright::{Guard, LockError, Owner};

use super::tokens::NameTokens;

pub struct HeldLocks {
    /// Never empty.
    pub guards: Vec<Guard>,
    /// The owner of the last guard.
    pub owner: Owner,
    pub tokens: NameTokens,
}

impl HeldLocks {
    pub fn name(&self) -> String {
        let mut names: Vec<_> = self.guards.iter().map(Guard::name).collect();
        names.sort_unstable();
        names.join(", ")
    }

    pub fn token(&self) -> i64 {
        self.guards.iter().map(Guard::token).max().unwrap_or_default()
    }

    pub fn remaining(&self) -> Duration {
        self.guards.iter().map(Guard::remaining).min().unwrap_or_default()
    }

    pub fn is_held(&self) -> bool {
        self.guards.iter().all(Guard::is_held)
    }

    pub async fn lost(&self) {
        select_all(self.guards.iter().map(|guard| Box::pin(guard.lost()))).await;
    }

    pub async fn keep_for(self, duration: Duration) -> Result<(), LockError> {
        let keeps = self.guards.into_iter().map(|guard| guard.keep_for(duration));
        join_all(keeps).await.into_iter().collect()
    }

    pub async fn unlock(self) -> Result<(), LockError> {
        let results = join_all(self.guards.into_iter().map(Guard::unlock)).await;
        results.into_iter().collect()
    }
}
