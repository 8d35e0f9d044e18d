//! A fenced resource that records every access. It runs in the supervisor's process, so the
//! history survives the workers.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use serde::{Deserialize, Serialize};

use crate::history::{CachedRead, CompletedSlot, History, Hold, Mode};

#[derive(Serialize, Deserialize)]
enum Report {
    Hold(Hold),
    CachedRead(CachedRead),
    Slot(CompletedSlot),
}

pub struct Resource {
    port: u16,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    history: Mutex<History>,
    /// The highest token that has written to each name.
    tokens: Mutex<BTreeMap<String, i64>>,
}

impl Resource {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let state = Arc::new(State::default());
        let shared = Arc::downgrade(&state);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let Some(state) = shared.upgrade() else {
                    return;
                };
                thread::spawn(move || state.serve(&stream));
            }
        });
        Self { port, state }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.state.history.lock().unwrap()
    }
}

impl State {
    /// Answers each line of JSON with one byte, until the worker exits or is killed.
    fn serve(&self, mut stream: &TcpStream) {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            let is_accepted = match serde_json::from_str(&line).expect("a report") {
                Report::Hold(hold) => {
                    let is_accepted = self.accept(&hold);
                    self.history.lock().unwrap().record(hold);
                    is_accepted
                }
                Report::CachedRead(read) => {
                    self.history.lock().unwrap().cached_reads.push(read);
                    true
                }
                Report::Slot(slot) => {
                    self.history.lock().unwrap().slots.push(slot);
                    true
                }
            };
            if stream.write_all(&[is_accepted.into()]).is_err() {
                return;
            }
        }
    }

    fn accept(&self, hold: &Hold) -> bool {
        let mut tokens = self.tokens.lock().unwrap();
        let is_current = hold.names.iter().all(|name| tokens.get(name) <= Some(&hold.token));
        if is_current && hold.mode == Mode::Exclusive {
            tokens.extend(hold.names.iter().map(|name| (name.clone(), hold.token)));
        }
        is_current
    }
}

/// A task's connection to the resource.
pub struct Connection(TcpStream);

impl Connection {
    pub fn to(port: u16) -> Self {
        Self(TcpStream::connect(("127.0.0.1", port)).expect("connect to the resource"))
    }

    /// Accesses the resource under `hold`, and returns whether its token was accepted.
    pub fn access(&mut self, hold: &Hold) -> bool {
        self.send(&Report::Hold(hold.clone()))
    }

    pub fn report(&mut self, read: CachedRead) {
        self.send(&Report::CachedRead(read));
    }

    pub fn report_slot(&mut self, slot: CompletedSlot) {
        self.send(&Report::Slot(slot));
    }

    fn send(&mut self, report: &Report) -> bool {
        let line = serde_json::to_string(report).expect("serialize the report") + "\n";
        self.0.write_all(line.as_bytes()).expect("send the request");
        let mut reply = [0];
        self.0.read_exact(&mut reply).expect("read the reply");
        reply == [1]
    }
}
