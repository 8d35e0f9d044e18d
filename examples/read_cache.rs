//! A read-heavy cache: reads are served from memory, and a write invalidates its key everywhere.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use lockwright::Client;

mod support;

const CAPACITY: usize = 10_000;

/// A key's text names its lock, so each item needs a text of its own.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Item(&'static str);

const BOOTS: Item = Item("boots");
const SNEAKERS: Item = Item("sneakers");

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// Stands in for a database.
#[derive(Clone)]
struct Database {
    prices: Arc<Mutex<HashMap<Item, u32>>>,
}

impl Database {
    async fn select_price(self, item: Item) -> Result<u32> {
        println!("cache miss: {item}");
        let prices = self.prices.lock().unwrap();
        prices.get(&item).copied().context("unknown item")
    }

    async fn update_price(self, item: Item, price: u32) -> Result<()> {
        self.prices.lock().unwrap().insert(item, price);
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let db = Database {
        prices: Arc::new(Mutex::new([(BOOTS, 150)].into())),
    };
    let shop = Client::connect(support::url()).await?;
    let admin = Client::connect(support::url()).await?;

    // Each process creates its cache once, and keeps it in the application state.
    let create = |client: &Client| {
        let cache = client.cache::<u32>("prices", CAPACITY);
        cache.keyed::<Item>()
    };
    let (shop_prices, admin_prices) = (create(&shop), create(&admin));

    for new_price in [100, 80] {
        // Every cache drops "sneakers" before the update starts. "boots" stays cached.
        let write = admin_prices.write(&SNEAKERS);
        write
            .call_to_completion(|_| db.clone().update_price(SNEAKERS, new_price))
            .await?;

        for item in [SNEAKERS, SNEAKERS, BOOTS] {
            let price = shop_prices.get_with(&item, || db.clone().select_price(item)).await?;
            println!("{item} cost {price}");
        }
    }
    // Releases the cache's read locks, so that the next writer need not wait for their leases.
    shop.close().await;
    Ok(())
}
