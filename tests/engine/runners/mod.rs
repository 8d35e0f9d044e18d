//! Job runners, in virtual time: `spawn_every`, `spawn_at`, `spawn_loop` and `JobRunner::stop`.

mod arguments;
#[cfg(feature = "cron")]
mod cron;
mod fleet;
mod queue;
mod schedule;
mod stopping;
