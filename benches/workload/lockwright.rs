//! Runs the workloads on lockwright.

/// Implements `Locks` for the client of a build of lockwright, given its crate name.
macro_rules! implement_locks {
    ($lockwright:ident) => {
        const _: () = {
            use ::$lockwright::{Client, Guard, Lock};
            use anyhow::Result;
            use $crate::workload::{Form, Locks, Mode, under_guard};

            fn describe(client: &Client, name: &str, mode: Mode) -> Lock {
                match mode {
                    Mode::Plain => client.lock(name),
                    Mode::Fair => client.fair_lock(name),
                    Mode::Read => client.rw_lock(name).read(),
                    Mode::Write => client.rw_lock(name).write(),
                    Mode::Permit { limit } => client.semaphore(name, limit),
                }
            }

            impl Locks for Client {
                type Held = Guard;

                async fn lock(&self, name: &str, mode: Mode) -> Result<Guard> {
                    Ok(describe(self, name, mode).await?)
                }

                async fn unlock(&self, held: Guard) -> Result<()> {
                    Ok(held.unlock().await?)
                }

                fn drop_guard(&self, held: Guard) {
                    drop(held);
                }

                async fn section<T: Send + 'static>(
                    &self,
                    name: &str,
                    mode: Mode,
                    form: Form,
                    work: impl Future<Output = Result<T>> + Send + 'static,
                ) -> Result<T> {
                    let lock = || describe(self, name, mode);
                    match form {
                        Form::Guard => under_guard(self, name, mode, work).await,
                        Form::Call => lock().call(|_| work).await,
                        Form::Write if matches!(mode, Mode::Read) => lock().call(|_| work).await,
                        Form::Write => lock().call_to_completion(|_| work).await,
                    }
                }

                async fn with(
                    &self,
                    name: &str,
                    work: impl Future<Output = Result<()>> + Send,
                ) -> Result<()> {
                    self.lock(name).with(|_| work).await?
                }
            }
        };
    };
}

pub(crate) use implement_locks;

implement_locks!(lockwright);
