//! The program of `docs/reentrancy.md`, on Redis. `tests/folder_tree` covers that page's write.
#![allow(dead_code, reason = "guides.rs runs `main`")]

mod rows;

include!("../programs/reentrancy.rs");
