//! Each TLS feature in an application whose own Redis client uses aws-lc-rs.

#![allow(dead_code, reason = "only part of the support code is used")]

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use lockwright::{Client, block_on};
use rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom, aws_lc_rs};
use support::{server, tls};

/// Shows whether a handshake has used the application's provider.
#[derive(Debug)]
struct Recording(AtomicBool);

impl SecureRandom for Recording {
    fn fill(&self, buffer: &mut [u8]) -> Result<(), GetRandomFailed> {
        self.0.store(true, SeqCst);
        aws_lc_rs::default_provider().secure_random.fill(buffer)
    }
}

/// One test, because a process can install its default provider only once.
#[test]
fn works_with_and_without_a_default_provider() {
    let (authority, port) = (tls::CertificateAuthority::new(), server::free_port());
    let arguments = tls::server_arguments(&authority, port, "server");
    let mut arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    arguments.extend(["--tls-auth-clients", "no"]);
    let _server = server::Server::start_with(&arguments);
    let ca = authority.path("ca.pem");
    let url = format!("rediss://localhost:{port}?ca={}", ca.display());
    let use_a_lock = || {
        let client = block_on(Client::connect(&url)).unwrap();
        block_on(block_on(client.lock("a")).unwrap().unlock()).unwrap();
    };

    use_a_lock();
    assert!(CryptoProvider::get_default().is_none());

    if cfg!(feature = "ring") {
        // With two providers linked, rustls requires the application to choose.
        static RANDOM: Recording = Recording(AtomicBool::new(false));
        let mut provider = aws_lc_rs::default_provider();
        provider.secure_random = &RANDOM;
        provider.install_default().unwrap();
        use_a_lock();
        assert!(RANDOM.0.load(SeqCst));
    }

    // This panics if rustls cannot determine its provider.
    fred::types::config::Config::from_url("rediss://localhost").unwrap();
    use_a_lock();
}
