//! A proxy in front of PostgreSQL that can break a `COMMIT`, or hold up all traffic.

use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use support::time::with_timeout;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

/// What happens to a `COMMIT`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Fault {
    /// The connection closes, and the server never gets the request.
    CutBefore,
    /// The connection closes after the server has replied.
    CutAfter,
    /// The client's end closes, and the request arrives a moment later.
    Late,
    /// The request is lost, and both ends stay open.
    SilentBefore,
    /// The reply is lost, and both ends stay open.
    SilentAfter,
}

pub struct Line {
    pub port: u16,
    state: Mutex<State>,
    is_frozen: watch::Sender<bool>,
    /// How many commits have met their fault.
    broken: watch::Sender<usize>,
}

#[derive(Default)]
struct State {
    server: u16,
    next_fault: Option<Fault>,
    freezes_at_fault: bool,
    random_faults: Option<fastrand::Rng>,
    requests: usize,
    freezes_at_request: Option<usize>,
    outcome_queries: usize,
    /// A connection forwards only while this has the value that it had when it opened.
    epoch: usize,
}

impl Line {
    pub async fn to(server: u16) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let line = Arc::new(Self {
            port: listener.local_addr().unwrap().port(),
            state: Mutex::default(),
            is_frozen: watch::Sender::default(),
            broken: watch::Sender::default(),
        });
        line.redirect(server);
        let serving = line.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(client));
            }
        });
        line
    }

    /// Sends new connections to another server.
    pub fn redirect(&self, server: u16) {
        self.state.lock().unwrap().server = server;
    }

    pub fn break_next_commit(&self, fault: Fault) {
        self.state.lock().unwrap().next_fault = Some(fault);
    }

    /// Also freezes the line, so that the client cannot find out the outcome yet.
    pub fn break_next_commit_and_freeze(&self, fault: Fault) {
        self.break_next_commit(fault);
        self.state.lock().unwrap().freezes_at_fault = true;
    }

    /// Breaks one commit in forty.
    pub fn break_random_commits(&self, rng: fastrand::Rng) {
        self.state.lock().unwrap().random_faults = Some(rng);
    }

    pub fn broken_commits(&self) -> usize {
        *self.broken.borrow()
    }

    pub async fn until_commit_is_broken(&self) {
        let mut broken = self.broken.subscribe();
        with_timeout("a commit", broken.wait_for(|count| *count > 0)).await.unwrap();
    }

    pub fn freeze(&self) {
        self.is_frozen.send_replace(true);
    }

    /// Freezes the line before it forwards the `count`th request from now.
    pub fn freeze_at_request(&self, count: usize) {
        let mut state = self.state.lock().unwrap();
        state.freezes_at_request = Some(state.requests + count);
    }

    pub async fn until_frozen(&self) {
        self.is_frozen.subscribe().wait_for(|is_frozen| *is_frozen).await.unwrap();
    }

    pub fn thaw(&self) {
        let mut state = self.state.lock().unwrap();
        (state.freezes_at_request, state.freezes_at_fault) = (None, false);
        self.is_frozen.send_replace(false);
    }

    /// Thaws the line for new connections only. Those that exist stay open, and forward nothing more.
    #[allow(dead_code, reason = "only deadpool's pool replaces such a connection")]
    pub fn silence_connections(&self) {
        self.state.lock().unwrap().epoch += 1;
        self.thaw();
    }

    pub fn requests(&self) -> usize {
        self.state.lock().unwrap().requests
    }

    /// Returns how often a client has asked for the outcome of the latest commit. It counts the
    /// transactions since then, because a library can prepare that query and send its text only once.
    pub fn outcome_queries(&self) -> usize {
        self.state.lock().unwrap().outcome_queries
    }

    async fn until_thawed(&self) {
        self.is_frozen.subscribe().wait_for(|is_frozen| !is_frozen).await.unwrap();
    }

    async fn until_forwarding(&self, epoch: usize) {
        self.until_thawed().await;
        if self.state.lock().unwrap().epoch != epoch {
            pending::<()>().await;
        }
    }

    fn on_request(&self, request: &[u8]) -> Option<Fault> {
        let mut state = self.state.lock().unwrap();
        state.requests += 1;
        // SeaORM's rollback also ends with that word.
        let begins = request.ends_with(b"BEGIN\0") && !request.ends_with(b"; BEGIN\0");
        state.outcome_queries += usize::from(begins);
        if state.freezes_at_request == Some(state.requests) {
            self.freeze();
        }
        if !request.ends_with(b"COMMIT\0") && !request.ends_with(b"COMMIT; BEGIN\0") {
            return None;
        }
        state.outcome_queries = 0;
        let random = state.random_faults.as_mut().map(|rng| rng.usize(..120));
        let random = || [Fault::CutBefore, Fault::CutAfter, Fault::Late].get(random?).copied();
        let fault = state.next_fault.take().or_else(random)?;
        if state.freezes_at_fault {
            self.freeze();
        }
        Some(fault)
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream) -> io::Result<()> {
        self.until_thawed().await;
        let State {
            server: port,
            epoch,
            ..
        } = *self.state.lock().unwrap();
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (mut request, mut reply) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        let (fault, commit) = loop {
            let is_open = tokio::select! {
                length = client.read(&mut request) => {
                    let request = &request[..length.unwrap_or(0)];
                    if let Some(fault) = self.on_request(request) {
                        break (fault, request);
                    }
                    self.until_forwarding(epoch).await;
                    server.write_all(request).await?;
                    !request.is_empty()
                }
                length = server.read(&mut reply) => {
                    let reply = &reply[..length.unwrap_or(0)];
                    self.until_forwarding(epoch).await;
                    client.write_all(reply).await?;
                    !reply.is_empty()
                }
            };
            if !is_open {
                return Ok(());
            }
        };

        let is_silent = matches!(fault, Fault::SilentBefore | Fault::SilentAfter);
        let _client = (fault != Fault::Late).then_some(client);
        if fault == Fault::Late {
            sleep(Duration::from_millis(200)).await;
        }
        if !matches!(fault, Fault::CutBefore | Fault::SilentBefore) {
            server.write_all(commit).await?;
            let _ = server.read(&mut reply).await;
        }
        self.broken.send_modify(|count| *count += 1);
        if is_silent {
            pending::<()>().await;
        }
        Ok(())
    }
}
