//! Reentrancy: a recursive function re-enters its lock, and so does a second service.

use anyhow::Result;
use futures_util::future::BoxFuture;
use lockwright::{Client, Lock, Owner};

mod support;

struct Account {
    balance: u64,
    children: Vec<Account>,
}

/// Locks the ledger at every level. Only the outermost call sends a request.
///
/// The future is boxed because it is recursive.
fn total<'a>(ledger: &'a Lock, account: &'a Account) -> BoxFuture<'a, Result<u64>> {
    Box::pin(async move {
        let sum = ledger.call(async |_| {
            let mut sum = account.balance;
            for child in &account.children {
                sum += total(ledger, child).await?;
            }
            Ok(sum)
        });
        sum.await
    })
}

/// Calls the audit service while holding the lock. An `Owner` carries re-entry across processes.
async fn close_books(client: &Client, audit_service: &Client) -> Result<()> {
    let owner = Owner::new();
    let owner_header = owner.to_string();
    let close = client.lock("ledger").call(|_| handle_audit(audit_service, &owner_header));
    owner.scope(close).await
}

/// Stands in for an HTTP handler in another process.
async fn handle_audit(client: &Client, owner_header: &str) -> Result<()> {
    let owner = Owner::from(owner_header);
    let guard = owner.scope(client.lock("ledger")).await?;
    println!("the audit service re-entered the lock");
    Ok(guard.unlock().await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let audit_service = Client::connect(support::url()).await?;

    let account = |balance, children| Account { balance, children };
    let savings = account(3, vec![account(4, vec![])]);
    let root = account(1, vec![account(2, vec![]), savings]);
    let sum = total(&client.lock("ledger"), &root).await?;
    println!("total balance: {sum}");

    close_books(&client, &audit_service).await
}
