//! `spawn_every`, `spawn_at`, `spawn_loop` and `JobRunner`.

use super::*;

/// The job need not be `Sync` or `Clone`, nor its error `Send`.
fn _schedules<N, F, Fut, E>(lock: &Lock, next: N, [first, second]: [F; 2]) -> Result<(), LockError>
where
    N: Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    F: FnMut(Held, SystemTime) -> Fut + Send + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<Box<dyn Error + Send + Sync>> + 'static,
{
    let _: JobRunner = lock.spawn_every::<F, Fut, E>(Duration::MAX, first)?;
    let _: JobRunner = lock.spawn_at::<N, F, Fut, E>(next, second)?;
    Ok(())
}

fn _queue<F, Fut, E>(lock: &Lock, job: F) -> Result<JobRunner, LockError>
where
    F: FnMut(Held) -> Fut + Send + 'static,
    Fut: Future<Output = Result<bool, E>> + Send + 'static,
    E: Into<Box<dyn Error + Send + Sync>> + 'static,
{
    lock.spawn_loop::<F, Fut, E>(Duration::MAX, job)
}

fn _runner(runner: &JobRunner, owned: fn() -> JobRunner) {
    implements!([JobRunner]: Debug + Send + Sync + Unpin + 'static);
    yields_owned::<()>(runner.stop());
    #[expect(unused_must_use)]
    owned();
}
