//! A multi-lock: concurrent transfers in opposite directions lock both accounts without deadlock.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::Client;
use tokio::time::{sleep, timeout};

mod support;

/// Ends a write that hangs, which would otherwise keep both locks.
const WRITE_LIMIT: Duration = Duration::from_secs(8);

/// Stands in for a database without transactions.
type Accounts = Arc<Mutex<HashMap<&'static str, i64>>>;

async fn transfer(
    client: &Client,
    db: Accounts,
    from: &'static str,
    to: &'static str,
) -> Result<()> {
    let work = async move {
        let balance = |account| db.lock().unwrap()[account];
        let (debited, credited) = (balance(from) - 1, balance(to) + 1);
        sleep(Duration::from_micros(100)).await;
        db.lock().unwrap().extend([(from, debited), (to, credited)]);
        Ok(())
    };
    let limited = async move |_| timeout(WRITE_LIMIT, work).await?;
    // Takes both locks first, so that the work cannot fail halfway for lack of the second.
    client.lock_all([from, to]).call_to_completion(limited).await
}

#[tokio::main]
async fn main() -> Result<()> {
    let one = Client::connect(support::url()).await?;
    let other = Client::connect(support::url()).await?;
    let db = Accounts::new(Mutex::new([("anna", 1000), ("bert", 1000)].into()));

    let to_bert = (0..200).map(|_| transfer(&one, db.clone(), "anna", "bert"));
    let to_anna = (0..100).map(|_| transfer(&other, db.clone(), "bert", "anna"));
    tokio::try_join!(try_join_all(to_bert), try_join_all(to_anna))?;
    let accounts = db.lock().unwrap();
    println!(
        "anna has {}, bert has {}",
        accounts["anna"], accounts["bert"]
    );
    Ok(())
}
