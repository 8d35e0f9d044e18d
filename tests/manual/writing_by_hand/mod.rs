//! The code of `docs/writing-by-hand.md`. Its tests are in the modules below.

mod mysql;
pub mod postgres;

use crate::parcel::run_step as order_pickup;

extracted!("docs/writing-by-hand.md", rs_blocks);

/// The page's two writes of a parcel.
#[derive(Clone, Copy)]
enum Form {
    Plain,
    Job,
}

/// What "Handlers that borrow" leaves to its reader.
async fn insert_booking(
    pool: &Pool,
    lock_name: &str,
    token: i64,
    seat: i64,
    customer: i64,
) -> Result<StatusCode> {
    let mut tx = pool.start_transaction(TxOpts::new()).await?;
    fence(&mut tx, lock_name, token).await?;
    let select = "SELECT customer FROM booking WHERE seat = ?";
    match tx.exec_first::<i64, _, _>(select, (seat,)).await? {
        Some(booked) if booked == customer => return Ok(StatusCode::OK),
        Some(_) => return Ok(StatusCode::CONFLICT),
        None => {}
    }
    tx.exec_drop("INSERT INTO booking VALUES (?, ?)", (seat, customer)).await?;
    tx.commit().await?;
    Ok(StatusCode::OK)
}
