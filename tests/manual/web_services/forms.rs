//! Each of the guide's writes against every failure.

use anyhow::Context;
use support::booking::{BookingHost, check_every_failure};

use super::deployment::{Handlers, Host, ROUTE};
use super::*;

impl BookingHost for Host {
    const BOOKINGS: &str = "booking";
    const FENCES: &str = "fence";

    fn port(&self) -> u16 {
        self.port
    }
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn owning_handler_books_once_after_every_failure() {
    check_every_failure(None, async |redis, database| {
        Host::with(Handlers::Owning, redis.into(), Pool::new(database)?).await
    });
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn borrowing_handler_books_once_after_every_failure() {
    check_every_failure(Some(500), async |redis, database| {
        Host::with(Handlers::Borrowing, redis.into(), Pool::new(database)?).await
    });
}

/// The order is a seat, and the payment's record is its booking. The work has no limit of its own.
async fn pay_for_seat(
    State((client, pool)): State<(Client, Pool)>,
    Path((seat, customer)): Path<(i64, i64)>,
) -> StatusCode {
    let record = async move |held: Held| {
        let name = format!("order:{seat}");
        let token = held.token_of(&name).context("the order is not locked")?;
        insert_booking(&pool, &name, token, seat, customer).await
    };
    pay(&client, seat, customer, record).await
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn payment_is_recorded_once_after_every_failure() {
    check_every_failure(None, async |redis, database| {
        let state = (Client::connect(redis).await?, Pool::new(database)?);
        let router = Router::new().route(ROUTE, put(pay_for_seat)).with_state(state);
        Host::start(async move |listener, _| Ok(axum::serve(listener, router).await?)).await
    });
}
