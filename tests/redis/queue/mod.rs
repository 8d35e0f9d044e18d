//! Waiters: their order through faults, their cost, and how long a paused one delays the others.

mod fair_order;
mod fair_pool;
mod idle_waiters;
mod long_queue;
mod waiter_delay;
