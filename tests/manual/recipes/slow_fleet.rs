//! Hosts that reach one Redis through slow links, one of which can crash.

use std::time::Duration;

use anyhow::Result;
use lockwright::Client;
use support::server::Server;
use support::slow_link::SlowLink;

pub struct SlowFleet {
    /// Their round trips take 50 and 200 ms.
    pub hosts: [Client; 2],
    /// Its lease is short, so that the others need not wait long.
    pub victim: Client,
    victim_link: SlowLink,
    _server: Server,
}

impl SlowFleet {
    pub async fn start() -> Result<Self> {
        let server = Server::start();
        let [near, far, victim_link] = [50, 200, 0].map(|milliseconds| {
            let link = SlowLink::to(server.port());
            link.set_round_trip(Duration::from_millis(milliseconds));
            link
        });
        Ok(Self {
            hosts: [
                Client::connect(near.url()).await?,
                Client::connect(far.url()).await?,
            ],
            victim: Client::connect(victim_link.url()).lease(Duration::from_secs(4)).await?,
            victim_link,
            _server: server,
        })
    }

    /// The server hears nothing more from the victim.
    pub fn crash_victim(&self) {
        self.victim_link.set_round_trip(Duration::from_secs(3600));
    }
}
