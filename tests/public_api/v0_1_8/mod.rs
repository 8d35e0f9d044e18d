//! What 0.1.8 added: receipts, and a JSON key. It has no new items, options, flags or Cargo features.

#[cfg(feature = "cli")]
mod cli;

use support::server::Server;

use super::*;

/// An ACL that lists each kind of key names this pattern.
#[tokio::test]
#[ignore = "needs Redis"]
async fn receipt_keeps_its_key_and_expires() -> TestResult {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    client.lock("a").call_to_completion(async |_| TestResult::Ok(())).await?;

    let mut admin = server.connection();
    let receipts = admin.ok(&["KEYS", "lockwright:{*}:done:*"]).strings();
    assert_eq!(receipts.len(), 1);
    assert!((1..=30_000).contains(&admin.ok(&["PTTL", &receipts[0]]).int()));
    assert!(client.inspect("*").await?.is_empty());
    Ok(())
}
