//! The code of `docs/scheduled-jobs.md`, and of the examples that run jobs. That page's table
//! "What a fault does" covers every taught write and job, so [`effects`] runs those of all pages.

mod effects;
mod loops;
mod stopping;
