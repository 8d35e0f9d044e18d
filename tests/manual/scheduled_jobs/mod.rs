//! The code of `docs/scheduled-jobs.md`, and of the examples that run jobs. The table "Faults during
//! a job" in `docs/queue-reference.md` covers every taught write and job, so [`effects`] runs those
//! of all pages.

mod effects;
mod loops;
mod reports;
mod rows;
mod stopping;
