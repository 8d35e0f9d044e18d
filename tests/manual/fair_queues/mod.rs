//! The code of `docs/fair-queues.md`. Its tests are in the modules below.

mod fleet;
mod pool;
mod queue;
mod running;
mod table;
mod waiters;

use fleet::deploy;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

extracted!("docs/fair-queues.md", rs_blocks);
