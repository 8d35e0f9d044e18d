//! Runs the workloads on lockwright.

/// Implements `Locks` for the client of a build of lockwright, given its crate name.
macro_rules! implement_locks {
    ($lockwright:ident) => {
        impl $crate::workload::Locks for ::$lockwright::Client {
            type Held = ::$lockwright::Guard;

            async fn lock(
                &self,
                name: &str,
                mode: $crate::workload::Mode,
            ) -> anyhow::Result<Self::Held> {
                use $crate::workload::Mode;
                let lock = match mode {
                    Mode::Plain => Self::lock(self, name),
                    Mode::Fair => self.fair_lock(name),
                    Mode::Read => self.rw_lock(name).read(),
                    Mode::Write => self.rw_lock(name).write(),
                    Mode::Permit { limit } => self.semaphore(name, limit),
                };
                Ok(lock.await?)
            }

            async fn unlock(&self, held: Self::Held) -> anyhow::Result<()> {
                Ok(held.unlock().await?)
            }

            fn drop_guard(&self, held: Self::Held) {
                drop(held);
            }

            async fn with(
                &self,
                name: &str,
                work: impl Future<Output = anyhow::Result<()>> + Send,
            ) -> anyhow::Result<()> {
                Self::lock(self, name).with(|_| work).await?
            }
        }
    };
}

pub(crate) use implement_locks;

implement_locks!(lockwright);
