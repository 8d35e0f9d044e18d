//! Snapshots of a Redis server, for restarts that bring back older data.

use std::fs;
use std::path::PathBuf;

use super::server::Server;

/// The contents of an RDB file. It is kept in memory, so that [`Server::restart`] stays empty.
pub struct Snapshot(Vec<u8>);

impl Snapshot {
    pub fn take(server: &Server) -> Self {
        server.connection().ok(&["SAVE"]);
        let bytes = fs::read(file_of(server)).expect("read the snapshot");
        discard_saved_data(server);
        Self(bytes)
    }

    /// Kills the server, and starts it with this data.
    pub fn restart(&self, server: &mut Server) {
        server.kill();
        fs::write(file_of(server), &self.0).expect("write the snapshot");
        server.restart();
        discard_saved_data(server);
    }
}

/// Deletes the server's RDB file, if it has one. A primary writes one to synchronize a replica.
pub fn discard_saved_data(server: &Server) {
    let _ = fs::remove_file(file_of(server));
}

fn file_of(server: &Server) -> PathBuf {
    server.socket().with_file_name("dump.rdb")
}
