use anyhow::Result;
use lockwright::Client;
use std::sync::Mutex;
use std::time::Duration;

static DATABASE: Mutex<u32> = Mutex::new(100);

async fn select_price() -> Result<u32> {
    println!("querying the database");
    Ok(*DATABASE.lock().unwrap())
}

async fn update_price(price: u32) -> Result<()> {
    println!("changing the price to {price}");
    *DATABASE.lock().unwrap() = price;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let url = "memory://prices"; // or redis://127.0.0.1
    let (web, admin) = (Client::connect(url).await?, Client::connect(url).await?);
    let max_age = Duration::from_secs(300);
    let web_prices = web.cache::<u32>("prices", 10_000).max_age(max_age);
    let admin_prices = admin.cache::<u32>("prices", 10_000).max_age(max_age);

    println!("boots cost {}", web_prices.get_with("boots", select_price).await?);
    println!("boots cost {}", web_prices.get_with("boots", select_price).await?); // from memory
    admin_prices.write("boots").call_to_completion(|_| update_price(80)).await?;
    println!("boots cost {}", web_prices.get_with("boots", select_price).await?);

    tokio::join!(web.close(), admin.close());
    Ok(())
}
