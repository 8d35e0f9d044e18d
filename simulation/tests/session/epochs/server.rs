//! What a node knows about epochs, apart from its data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use simulation::server::{OutOfMemory, Server};
use simulation::{EPOCH_SCRIPT, START_TIME_US};
use tokio::time::Instant;

use crate::keeper::Identity;
use crate::primary::standing::Chooser;

/// The channel of all clients.
pub const CHANNEL: &str = "ns:all";

/// How the server is set up.
#[derive(Clone, Copy, Default, Debug)]
pub struct Hosting {
    /// It has a `volatile-*` policy, so clients pin their keys.
    pub evicts: bool,
    /// A proxy hides its `run_id`.
    pub is_hidden: bool,
    /// It has a replica, which this can promote.
    pub replica: Option<Chooser>,
}

pub struct Epochs {
    pub hosting: Hosting,
    process: Mutex<Process>,
    /// For each client's channel, when its gate last opened after it had closed. `None` while it is closed.
    closings: Mutex<BTreeMap<String, Option<Instant>>>,
}

/// What a restart replaces.
#[derive(Clone, Default)]
struct Process {
    number: u64,
    scripts: BTreeSet<String>,
}

/// The epoch script recognizes a client's channel by its namespace, which the simulation otherwise omits.
pub fn in_namespace(channel: &str) -> String {
    format!("ns:{channel}")
}

impl Epochs {
    pub fn new(hosting: Hosting) -> Self {
        Self {
            hosting,
            process: Mutex::default(),
            closings: Mutex::default(),
        }
    }

    /// Gives the first server an epoch that opened a minute ago.
    pub fn establish(&self, server: &mut Server) {
        for seconds_ago in [64, 60] {
            server.db.now_us = START_TIME_US - seconds_ago * 1_000_000;
            self.execute(server, &["full", "", "", "", CHANNEL, ""]).unwrap();
        }
    }

    /// Returns those of a server that lives on beside its replacement.
    pub fn fork(&self) -> Self {
        Self {
            process: Mutex::new(self.process.lock().unwrap().clone()),
            ..Self::new(self.hosting)
        }
    }

    pub fn on_new_server(&self) {
        let mut process = self.process.lock().unwrap();
        process.number += 1;
        process.scripts.clear();
    }

    /// Counts the restarts and failovers.
    pub fn server_number(&self) -> u64 {
        self.process.lock().unwrap().number
    }

    pub fn identity(&self) -> Identity {
        let is_hidden = self.hosting.is_hidden;
        Identity {
            has_restarted: false,
            name: format!("server{}", if is_hidden { 0 } else { self.server_number() }),
            is_hidden,
            is_local: false,
        }
    }

    pub fn key(&self) -> Arc<str> {
        format!("epoch:{}", self.identity().name).into()
    }

    /// The first server has every marker.
    pub fn has_script(&self, source: &str) -> bool {
        let process = self.process.lock().unwrap();
        process.number == 0 || process.scripts.contains(source)
    }

    pub fn load_script(&self, source: &str) {
        self.process.lock().unwrap().scripts.insert(source.to_owned());
    }

    pub fn execute(&self, server: &mut Server, argv: &[&str]) -> Result<Vec<String>, OutOfMemory> {
        let db = &mut server.db;
        db.subscriber_counts = db.subscriptions.iter().map(|it| (in_namespace(it), 1)).collect();
        db.subscriber_counts.insert(CHANNEL.to_owned(), db.subscriptions.len());
        server.eval(EPOCH_SCRIPT, &[self.key()], argv)
    }

    pub fn on_gate_closed(&self, channel: &str) {
        self.closings.lock().unwrap().insert(channel.to_owned(), None);
    }

    pub fn on_gate_opened(&self, channel: &str) {
        if let Some(opened_at) = self.closings.lock().unwrap().get_mut(channel) {
            opened_at.get_or_insert_with(Instant::now);
        }
    }

    /// Returns the last time at which a client's gate was closed for a loss of data.
    pub fn closed_until(&self, client_id: &str) -> Option<Instant> {
        let opened_at = *self.closings.lock().unwrap().get(&format!("wake:{client_id}"))?;
        Some(opened_at.unwrap_or_else(Instant::now))
    }
}
