//! What the protection adds to an uncontended lock.

use support::server::Server;

use super::deployment::VOLATILE_LRU;
use crate::Result;
use crate::harness::{command, connect};

/// Enough that health checks and sweeps vanish in the division.
const CYCLES: u64 = 200;

/// Includes the commands within scripts.
fn commands_run(server: &Server) -> u64 {
    let stats = command(server, "INFO commandstats").text();
    let calls = stats.split(":calls=").skip(1).filter_map(|it| it.split(',').next());
    calls.map(|it| it.parse::<u64>().expect("a number")).sum()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn acquire_and_release_are_two_requests_and_at_most_ten_commands() -> Result {
    for settings in [&[][..], &VOLATILE_LRU] {
        let server = Server::start_with(settings);
        let lock = connect(server.url()).await.lock("a");
        lock.lock().await?.unlock().await?;
        command(&server, "CONFIG RESETSTAT");
        for _ in 0..CYCLES {
            lock.lock().await?.unlock().await?;
        }
        let (requests, commands) = (server.script_calls(), commands_run(&server));
        println!("{settings:?}: {requests} requests and {commands} commands");
        assert_eq!(requests / (CYCLES / 10), 20, "{settings:?}");
        assert!(commands / CYCLES <= 10, "{settings:?}");
    }
    Ok(())
}
