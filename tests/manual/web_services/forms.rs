//! Each write of a booking against every failure.

use support::booking::{Behavior, BookingHost, check_every_failure};

use super::deployment::{Handlers, Host, ROUTE};
use super::*;

struct ByHand(Host);

impl BookingHost for Host {
    const BOOKINGS: &str = "booking";
    const FENCES: &str = "lockwright_fence";

    fn port(&self) -> u16 {
        self.port
    }
}

impl BookingHost for ByHand {
    const BOOKINGS: &str = "booking";
    const FENCES: &str = "lockwright_fence";

    fn port(&self) -> u16 {
        self.0.port
    }
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn transaction_books_once_after_every_failure() {
    let behavior = Behavior {
        status_after_time_limit: 503,
        finishes_after_hang_up: false,
    };
    check_every_failure(behavior, async |redis, database| {
        Host::with(Handlers::Transaction, redis, database).await
    });
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn borrowing_handler_books_once_after_every_failure() {
    check_every_failure(Behavior::BY_HAND, async |redis, database| {
        Host::with(Handlers::Borrowing, redis, database).await.map(ByHand)
    });
}

/// The order is a seat, and the payment's record is its booking. Like a booking by hand, it panics
/// on an unexpected `NULL`.
pub async fn charge_and_record(
    tx: &mut PgConnection,
    order: i64,
    account: i64,
) -> Result<StatusCode> {
    let result = insert_booking(tx, order, account).await;
    match result.as_ref().map_err(|error| error.downcast_ref()) {
        Err(Some(error @ sqlx::Error::ColumnDecode { .. })) => panic!("{error}"),
        _ => result,
    }
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn payment_is_recorded_once_after_every_failure() {
    let behavior = Behavior {
        status_after_time_limit: 503,
        finishes_after_hang_up: true,
    };
    check_every_failure(behavior, async |redis, database| {
        let state = (
            Client::connect(redis).await?,
            PgPool::connect_lazy(database)?,
        );
        let router = Router::new().route(ROUTE, put(pay)).with_state(state);
        Host::start(async move |listener, _| Ok(axum::serve(listener, router).await?)).await
    });
}
