//! The service of "Handlers that borrow", with the parts that the page leaves to its reader.

use axum::extract::Path;
use axum::routing::put;

use super::*;
use crate::web_services::deployment::{Host, ROUTE};

pub async fn insert_booking(
    pool: &Pool,
    lock_name: &str,
    token: i64,
    seat: i64,
    customer: i64,
) -> Result<StatusCode> {
    let mut connection = pool.get().await?;
    let transaction = connection.transaction().await?;
    transaction.batch_execute(SET_LIMITS).await?;
    fence(&transaction, lock_name, token).await?;

    let select = "SELECT customer FROM booking WHERE seat = $1";
    match transaction.query_opt(select, &[&seat]).await? {
        Some(row) if row.get::<_, i64>(0) == customer => return Ok(StatusCode::OK),
        Some(_) => return Ok(StatusCode::CONFLICT),
        None => {}
    }
    transaction
        .execute("INSERT INTO booking VALUES ($1, $2)", &[&seat, &customer])
        .await?;
    transaction.commit().await?;
    Ok(StatusCode::OK)
}

pub(super) fn routes(client: Client, pool: Pool) -> Router {
    let handler = async |State((client, pool)): State<(Client, Pool)>,
                         Path((seat, customer)): Path<(i64, i64)>| {
        book(&client, &pool, seat, customer).await.unwrap_or_else(log_failure)
    };
    Router::new().route(ROUTE, put(handler)).with_state((client, pool))
}

pub(super) async fn serve(routes: Router, client: Client) -> Result<Host> {
    Host::start(|listener, stop| serve_with_guards(routes, client, listener, stop)).await
}

pub async fn start(redis_url: &str, database_url: &str) -> Result<Host> {
    let client = Client::connect(redis_url).await?;
    serve(routes(client.clone(), create_pool(database_url)?), client).await
}
