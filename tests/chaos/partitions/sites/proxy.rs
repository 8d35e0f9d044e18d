//! A Redis primary and its replica behind one address, as with a managed service.
//!
//! After a promotion, the proxy sends new connections to the new primary, and leaves the others
//! alone. It connects from its client's address, so a partition of that client applies behind it too.

use std::io;
use std::net::SocketAddr;

use fastrand::Rng;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

use super::redis::{self, PORT, has_replicas};
use super::{Promise, Site, Timeline};
use crate::partitions::host::{Host, Process, wait_until};
use crate::partitions::plan::Sides;
use crate::{LEASE, WORKERS};

const SERVERS: [Host; 2] = [Host::server(0), Host::server(1)];

pub struct Proxy {
    address: SocketAddr,
    primary: watch::Sender<Host>,
    _processes: [Process; 2],
}

impl Proxy {
    pub async fn start() -> Self {
        let processes = [
            redis::start_server(SERVERS[0], "").await,
            redis::start_server(SERVERS[1], "").await,
        ];
        replicate(SERVERS[0]).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (primary, target) = watch::channel(SERVERS[0]);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, *target.borrow()));
            }
        });
        Self {
            address,
            primary,
            _processes: processes,
        }
    }
}

async fn relay(mut client: TcpStream, primary: Host) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((client.peer_addr()?.ip(), 0).into())?;
    let mut server = socket.connect((primary.address(), PORT).into()).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// Makes the other server a replica of `primary`.
async fn replicate(primary: Host) {
    let replica = SERVERS[usize::from(primary == SERVERS[0])];
    redis::ok(replica, &format!("REPLICAOF {} {PORT}", primary.address()));
    wait_until("the replica", async || has_replicas(primary, 1)).await;
}

impl Site for Proxy {
    fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    fn primary(&self) -> Host {
        *self.primary.borrow()
    }

    fn sides(&self, _: &mut Rng) -> Sides {
        Sides::isolating(vec![self.primary()], &SERVERS)
    }

    async fn fail_over(&mut self, sides: &Sides) {
        // The time that a failover manager would take to notice.
        sleep(LEASE).await;
        redis::ok(sides.far[0], "REPLICAOF NO ONE");
        self.primary.send_replace(sides.far[0]);
    }

    async fn repair(&mut self, _: &Sides) {
        replicate(self.primary()).await;
        let clients = || redis::ok(self.primary(), "PUBSUB CHANNELS *:wake:*-*").items().len();
        wait_until("the clients to move", async || clients() >= WORKERS).await;
    }

    fn promise(&self, _: &Sides, timeline: &Timeline) -> Promise {
        Promise {
            serves_far_side: true,
            window: None,
            lost_records: timeline.lost_records(),
        }
    }
}
