//! The program of `docs/reentrancy.md`, on Redis. `tests/folder_tree` covers that page's write.

mod rows;

use std::time::Duration;

use anyhow::Result;
use lockwright::Client;

extracted!("docs/reentrancy.md", descend);
