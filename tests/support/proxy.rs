//! A fault-injecting TCP proxy. It drops, delays or disconnects traffic, either wholesale or for
//! requests that match a pattern. It runs on its own threads, independent of the runtime under
//! test.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::frames::{Frames, leading_message};
use super::resp::{Connection, Reply};

/// The direction of traffic through the proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    ToServer,
    ToClient,
}

/// A fault applied to a matching request. Only [`Fault::Drop`] also applies to server messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Drops the request and all later ones on its connection, because a TCP stream has no gaps.
    Drop,
    /// Like `Drop`, but captures the request so that [`Proxy::replay`] can deliver it late.
    Stall,
    /// Forwards the request and captures a copy for [`Proxy::replay`].
    Duplicate,
    /// Forwards the request, then disconnects after this many more bytes reach the client.
    TruncateReply(i64),
}

/// Applies `fault` to the next `times` requests that contain `pattern`.
struct FaultRule {
    pattern: Vec<u8>,
    fault: Fault,
    times: usize,
}

/// A running proxy. Stops on drop.
pub struct Proxy {
    port: u16,
    state: Arc<State>,
}

struct State {
    server: AtomicU16,
    stopped: AtomicBool,
    refusing: AtomicBool,
    /// Whether one end of a connection stays open after the other has closed.
    hides_closes: AtomicBool,
    fakes_uptime: AtomicBool,
    accepted: AtomicUsize,
    delay_micros: AtomicU64,
    /// The maximum random delay added to `delay_micros`.
    jitter_micros: AtomicU64,
    /// Per direction: whether new connections drop traffic.
    drop_on_new: [AtomicBool; 2],
    /// Per direction: the initial [`Pipe::byte_budget`] of new connections.
    initial_budget: [AtomicI64; 2],
    redirect: Mutex<Option<(usize, u16)>>,
    /// For each port that the server announces, the one that the client is told.
    translations: Mutex<BTreeMap<u16, u16>>,
    rules: Mutex<Vec<FaultRule>>,
    captured: Mutex<Vec<Vec<u8>>>,
    links: Mutex<Vec<Arc<Link>>>,
}

/// One connection through the proxy.
struct Link {
    client: TcpStream,
    server: TcpStream,
    to_server: Pipe,
    to_client: Pipe,
}

struct Pipe {
    dropping: AtomicBool,
    /// Bytes left to forward before disconnecting. Negative means unlimited.
    byte_budget: AtomicI64,
}

impl Proxy {
    /// Starts a proxy to the loopback server on `port`.
    pub fn to(port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let listen_port = listener.local_addr().expect("an address").port();
        let state = Arc::new(State {
            server: AtomicU16::new(port),
            stopped: AtomicBool::new(false),
            refusing: AtomicBool::new(false),
            hides_closes: AtomicBool::new(false),
            fakes_uptime: AtomicBool::new(false),
            accepted: AtomicUsize::new(0),
            delay_micros: AtomicU64::new(0),
            jitter_micros: AtomicU64::new(0),
            drop_on_new: Default::default(),
            initial_budget: [-1, -1].map(AtomicI64::new),
            redirect: Mutex::default(),
            translations: Mutex::default(),
            rules: Mutex::default(),
            captured: Mutex::default(),
            links: Mutex::default(),
        });
        let accepting = state.clone();
        thread::spawn(move || accept(&listener, &accepting));
        Self {
            port: listen_port,
            state,
        }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Drops all further traffic in one direction on existing connections only.
    pub fn drop_traffic(&self, direction: Direction) {
        self.for_each_link(|link| link.pipe(direction).dropping.store(true, Ordering::SeqCst));
    }

    /// Closes every existing connection.
    pub fn disconnect(&self) {
        self.for_each_link(Link::disconnect);
    }

    /// Closes each new connection after forwarding `bytes` bytes in one direction.
    pub fn disconnect_each_after(&self, direction: Direction, bytes: i64) {
        self.state.initial_budget[direction as usize].store(bytes, Ordering::SeqCst);
    }

    /// Sets whether new connections are closed immediately.
    pub fn refuse(&self, refusing: bool) {
        self.state.refusing.store(refusing, Ordering::SeqCst);
    }

    /// Sets whether Redis appears to have been up for a day. Redlock then need not wait for it.
    pub fn fake_uptime(&self, fakes: bool) {
        self.state.fakes_uptime.store(fakes, Ordering::SeqCst);
    }

    /// Replaces a port in the server's replies. A Sentinel then directs the clients of this proxy
    /// along other routes than its other clients, so that a partition can separate them.
    pub fn translate_port(&self, announced: u16, replacement: u16) {
        // Otherwise, the length of a bulk string would change.
        assert_eq!(announced.ilog10(), replacement.ilog10());
        self.state.translations.lock().unwrap().insert(announced, replacement);
    }

    /// Adds a fixed latency in each direction.
    pub fn delay(&self, delay: Duration) {
        self.state
            .delay_micros
            .store(delay.as_micros().try_into().unwrap(), Ordering::SeqCst);
    }

    /// Adds a random latency between `shortest` and `longest` in each direction.
    pub fn delay_between(&self, shortest: Duration, longest: Duration) {
        self.delay(shortest);
        let span = (longest - shortest).as_micros();
        self.state.jitter_micros.store(span.try_into().unwrap(), Ordering::SeqCst);
    }

    /// Drops traffic on existing and new connections until [`heal`](Self::heal) is called.
    pub fn black_hole(&self, direction: Direction) {
        self.state.drop_on_new[direction as usize].store(true, Ordering::SeqCst);
        self.drop_traffic(direction);
    }

    /// Like [`black_hole`](Self::black_hole) in both directions, but neither end learns that the
    /// other has closed its connection.
    pub fn go_silent(&self) {
        self.state.hides_closes.store(true, Ordering::SeqCst);
        self.black_hole(Direction::ToServer);
        self.black_hole(Direction::ToClient);
    }

    /// Stops dropping traffic on new connections. Existing connections stay broken.
    pub fn heal_new_connections(&self) {
        self.state
            .drop_on_new
            .iter()
            .for_each(|dropping| dropping.store(false, Ordering::SeqCst));
    }

    /// Restores normal forwarding and closes the connections that were dropping traffic.
    pub fn heal(&self) {
        self.heal_new_connections();
        self.state.hides_closes.store(false, Ordering::SeqCst);
        self.refuse(false);
        self.delay_between(Duration::ZERO, Duration::ZERO);
        self.for_each_link(|link| {
            if link.is_dropping() {
                link.disconnect();
            }
        });
    }

    /// Routes new connections to `port` once `connections` have been accepted in total.
    pub fn redirect_after(&self, connections: usize, port: u16) {
        *self.state.redirect.lock().unwrap() = Some((connections, port));
    }

    /// Applies `fault` to the next `times` requests that contain `pattern`.
    pub fn inject(&self, pattern: &str, fault: Fault, times: usize) {
        let rule = FaultRule {
            pattern: pattern.as_bytes().to_vec(),
            fault,
            times,
        };
        self.state.rules.lock().unwrap().push(rule);
    }

    /// Removes all injected faults and returns how many had not been triggered.
    pub fn clear_faults(&self) -> usize {
        self.state.rules.lock().unwrap().drain(..).map(|rule| rule.times).sum()
    }

    /// Returns the number of requests captured for [`replay`](Self::replay).
    pub fn captured(&self) -> usize {
        self.state.captured.lock().unwrap().len()
    }

    /// Sends the captured requests to the server on a separate connection and returns the replies.
    pub fn replay(&self) -> Vec<Reply> {
        let captured = std::mem::take(&mut *self.state.captured.lock().unwrap());
        let mut connection = Connection::to(self.state.server.load(Ordering::SeqCst));
        captured.iter().map(|frame| connection.raw(frame)).collect()
    }

    /// Returns the total number of connections so far, including refused ones.
    pub fn connections(&self) -> usize {
        self.state.accepted.load(Ordering::SeqCst)
    }

    fn for_each_link(&self, action: impl Fn(&Link)) {
        self.state.links.lock().unwrap().iter().for_each(|link| action(link));
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.stopped.store(true, Ordering::SeqCst);
        self.disconnect();
        // Wake the accept thread so that it exits.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

impl Link {
    fn pipe(&self, direction: Direction) -> &Pipe {
        match direction {
            Direction::ToServer => &self.to_server,
            Direction::ToClient => &self.to_client,
        }
    }

    fn is_dropping(&self) -> bool {
        [&self.to_server, &self.to_client]
            .iter()
            .any(|pipe| pipe.dropping.load(Ordering::SeqCst))
    }

    fn disconnect(&self) {
        let _ = self.client.shutdown(Shutdown::Both);
        let _ = self.server.shutdown(Shutdown::Both);
    }
}

fn accept(listener: &TcpListener, state: &Arc<State>) {
    for client in listener.incoming().map_while(Result::ok) {
        if state.stopped.load(Ordering::SeqCst) {
            return;
        }
        let before = state.accepted.fetch_add(1, Ordering::SeqCst);
        if let Some((_, port)) = state
            .redirect
            .lock()
            .unwrap()
            .take_if(|(connections, _)| before >= *connections)
        {
            state.server.store(port, Ordering::SeqCst);
        }
        // Held until the link is registered, so that a concurrent `disconnect` cannot miss it.
        let mut links = state.links.lock().unwrap();
        if state.refusing.load(Ordering::SeqCst) {
            continue;
        }
        let port = state.server.load(Ordering::SeqCst);
        let Ok(server) = TcpStream::connect(("127.0.0.1", port)) else {
            continue;
        };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        let pipe = |direction: Direction| {
            let dropping =
                AtomicBool::new(state.drop_on_new[direction as usize].load(Ordering::SeqCst));
            Pipe {
                dropping,
                byte_budget: AtomicI64::new(
                    state.initial_budget[direction as usize].load(Ordering::SeqCst),
                ),
            }
        };
        let (to_server, to_client) = (pipe(Direction::ToServer), pipe(Direction::ToClient));
        let link = Arc::new(Link {
            client,
            server,
            to_server,
            to_client,
        });
        links.push(link.clone());
        for direction in [Direction::ToServer, Direction::ToClient] {
            let (link, state) = (link.clone(), state.clone());
            thread::spawn(move || {
                pump(&link, direction, &state);
                if !state.hides_closes.load(Ordering::SeqCst) {
                    link.disconnect();
                }
            });
        }
    }
}

/// Forwards traffic in one direction until the connection closes.
fn pump(link: &Link, direction: Direction, state: &State) {
    let (mut from, to) = match direction {
        Direction::ToServer => (&link.client, &link.server),
        Direction::ToClient => (&link.server, &link.client),
    };
    let pipe = link.pipe(direction);
    let (mut bytes, mut frames) = ([0; 65_536], Frames::default());
    let mut rng =
        u64::from(std::process::id()) << 16 | state.accepted.load(Ordering::SeqCst) as u64;
    loop {
        let Ok(read @ 1..) = from.read(&mut bytes) else {
            return;
        };
        thread::sleep(Duration::from_micros(state.next_delay(&mut rng)));
        if pipe.dropping.load(Ordering::SeqCst) {
            continue;
        }
        if direction == Direction::ToClient && state.fakes_uptime.load(Ordering::SeqCst) {
            overwrite_uptime(&mut bytes[..read]);
        }
        if direction == Direction::ToClient {
            state.translate_ports(&mut bytes[..read]);
        }
        let forwarded = match direction {
            Direction::ToServer => state.apply_faults(link, frames.push(&bytes[..read])),
            Direction::ToClient => state.drop_messages(&bytes[..read]),
        };
        if !state.forward(pipe, to, &forwarded) {
            return;
        }
    }
}

/// Edits a reply to `INFO`. The number is padded over the next line, so the length stays the same.
fn overwrite_uptime(reply: &mut [u8]) -> Option<()> {
    let end_of = |text: &[u8], from: usize| {
        let mut windows = reply[from..].windows(text.len());
        Some(from + windows.position(|window| window == text)? + text.len())
    };
    let start = end_of(b"uptime_in_seconds:", 0)?;
    let end = end_of(b"uptime_in_days:0", start)?;
    reply[start..end].copy_from_slice(format!("{:01$}", 86_400, end - start).as_bytes());
    Some(())
}

impl State {
    /// Returns the next delay in microseconds. No test depends on the random sequence.
    fn next_delay(&self, rng: &mut u64) -> u64 {
        let (shortest, jitter) = (
            self.delay_micros.load(Ordering::SeqCst),
            self.jitter_micros.load(Ordering::SeqCst),
        );
        *rng = rng
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        shortest + (*rng >> 33) % (jitter + 1)
    }

    fn translate_ports(&self, reply: &mut [u8]) {
        let translations = self.translations.lock().unwrap();
        if translations.is_empty() {
            return;
        }
        for word in reply.split_mut(|byte| !byte.is_ascii_alphanumeric()) {
            let is_named = |(port, _): &(&u16, _)| port.to_string().as_bytes() == word;
            if let Some((_, replacement)) = translations.iter().find(is_named) {
                word.copy_from_slice(replacement.to_string().as_bytes());
            }
        }
    }

    /// Applies the fault rules to `requests` and returns the bytes to forward.
    fn apply_faults(&self, link: &Link, requests: Vec<Vec<u8>>) -> Vec<u8> {
        let mut forwarded = Vec::new();
        for request in requests {
            let fault = self.fault(&request);
            if let Some(Fault::Drop | Fault::Stall) = fault {
                link.to_server.dropping.store(true, Ordering::SeqCst);
            }
            if !link.to_server.dropping.load(Ordering::SeqCst) {
                forwarded.extend_from_slice(&request);
            }
            match fault {
                Some(Fault::Stall | Fault::Duplicate) => {
                    self.captured.lock().unwrap().push(request)
                }
                Some(Fault::TruncateReply(bytes)) => {
                    link.to_client.byte_budget.store(bytes, Ordering::SeqCst)
                }
                _ => {}
            }
        }
        forwarded
    }

    /// Removes the pub/sub messages that a rule drops. The same read can also contain replies.
    fn drop_messages(&self, mut bytes: &[u8]) -> Vec<u8> {
        if self.rules.lock().unwrap().is_empty() {
            return bytes.to_vec();
        }
        let mut forwarded = Vec::new();
        while let [first, rest @ ..] = bytes {
            bytes = match leading_message(bytes) {
                Some(message) if self.fault(message) == Some(Fault::Drop) => {
                    &bytes[message.len()..]
                }
                _ => {
                    forwarded.push(*first);
                    rest
                }
            };
        }
        forwarded
    }

    fn fault(&self, request: &[u8]) -> Option<Fault> {
        let mut rules = self.rules.lock().unwrap();
        let matches = |rule: &&mut FaultRule| {
            request.windows(rule.pattern.len()).any(|part| part == rule.pattern)
        };
        let rule = rules.iter_mut().find(matches)?;
        let fault = rule.fault;
        rule.times -= 1;
        rules.retain(|rule| rule.times > 0);
        Some(fault)
    }

    /// Forwards `bytes` within the budget. Returns `false` if the connection must be closed.
    fn forward(&self, pipe: &Pipe, mut to: &TcpStream, bytes: &[u8]) -> bool {
        let byte_budget = pipe.byte_budget.load(Ordering::SeqCst);
        let forwarded = if byte_budget < 0 {
            bytes.len()
        } else {
            bytes.len().min(byte_budget.try_into().unwrap())
        };
        if to.write_all(&bytes[..forwarded]).is_err() {
            return false;
        }
        if byte_budget >= 0 {
            pipe.byte_budget.store(
                byte_budget - i64::try_from(forwarded).unwrap(),
                Ordering::SeqCst,
            );
        }
        forwarded == bytes.len()
    }
}
