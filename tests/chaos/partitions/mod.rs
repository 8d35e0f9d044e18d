//! Partitions the servers of a replicated deployment from each other, by dropping packets silently.
//!
//! Each test moves into a [`namespace`] of its own, in which every server and worker is a [`host`].
//! The [`supervisor`] follows a [`plan`] of partitions against one of the [`sites`]. The site states
//! what the manual promises for it, and the [checker](crate::checker) allows nothing more. These
//! tests need Linux, root, `unshare`, `ip` and `nft`.
//!
//! | Variable | Effect on the nightly tests |
//! |---|---|
//! | `LOCKWRIGHT_SEED` | Repeats a sequence of partitions |
//! | `LOCKWRIGHT_PARTITIONS` | The number of partitions per test. The default is 50 |
//! | `LOCKWRIGHT_LONGEST_PARTITION` | How many seconds the first one lasts. The default is 600 |

mod host;
mod namespace;
mod plan;
mod report;
mod sites;
mod supervisor;
mod tests;
