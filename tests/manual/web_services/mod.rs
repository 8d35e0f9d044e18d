//! The code of `docs/web-services.md`. Its tests are in the modules below.

mod booking;
pub mod deployment;
mod forms;
mod statuses;

use forms::charge_and_record;

extracted!("docs/web-services.md", rs_blocks);

/// Follows the advice of "A payment".
async fn pay(
    State((client, pool)): State<(Client, PgPool)>,
    Path((order, account)): Path<(i64, i64)>,
) -> StatusCode {
    let locks = client.lock_all([format!("order:{order}"), format!("account:{account}")]);
    let payment = tokio::spawn(async move {
        write(locks, &pool, async |tx| {
            charge_and_record(tx, order, account).await
        })
        .await
    });
    payment.await.unwrap_or_else(|panic| log_failure(panic.into()))
}
