//! Counts this process's connections, whatever the server and the protocol.
//!
//! The kernel's table of sockets can skip or repeat a row while other tests connect. So sockets are
//! told apart by their inodes, and not by subtracting one count from another.

use std::collections::HashSet;
use std::fs;

/// The files and sockets that this process had open at one moment.
pub struct Descriptors(HashSet<String>);

impl Descriptors {
    pub fn current() -> Self {
        let descriptors = fs::read_dir("/proc/self/fd").unwrap();
        // Another test may close a descriptor during the listing.
        let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        Self(targets.map(|target| target.to_string_lossy().into_owned()).collect())
    }

    /// Returns how many TCP sockets that were opened since then lead to one of `ports`.
    pub fn later_connections_to(&self, ports: &[u16]) -> usize {
        let Self(own) = Self::current();
        let matching_socket = |row: &str| {
            let columns: Vec<_> = row.split_whitespace().collect();
            let (remote_address, socket) = (columns[2], format!("socket:[{}]", columns[9]));
            let leads_to = |port: &u16| remote_address.ends_with(&format!(":{port:04X}"));
            let is_new = own.contains(&socket) && !self.0.contains(&socket);
            (is_new && ports.iter().any(leads_to)).then_some(socket)
        };
        let table = fs::read_to_string("/proc/self/net/tcp").unwrap();
        let sockets: HashSet<_> = table.lines().skip(1).filter_map(matching_socket).collect();
        sockets.len()
    }
}
