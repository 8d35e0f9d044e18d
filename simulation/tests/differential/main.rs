//! Sends the same random script calls to two implementations and compares the results.

mod batches;
mod coverage;
mod crowds;
mod epochs;
mod expiry;
mod fairness;
mod partial_writes;
mod readers;
mod real_redis;
mod receipts;
mod reply_types;
mod script_versions;
mod workload;
