//! The application's database, with the table of `transaction`.

use anyhow::Result;
use sqlx::{Executor, PgPool, query_as};

use crate::shared_servers::new_postgres_url;

/// The released definition. Applications have copied it into their migrations, so it cannot change.
const CREATE: &str = "CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL)";

/// Two builds that encoded one of these differently would fence it in different rows. They are sorted.
pub const NAMES: [&str; 4] = ["NULL", r#"a "b", {c}\'d"#, "parcel:7", "ü"];

pub async fn create_database() -> Result<PgPool> {
    let pool = PgPool::connect(&new_postgres_url()).await?;
    pool.execute(CREATE).await?;
    Ok(pool)
}

/// Returns each name with its token, sorted by name.
pub async fn rows(pool: &PgPool) -> Result<Vec<(String, i64)>> {
    let select = r#"SELECT name, token FROM lockwright_fence ORDER BY name COLLATE "C""#;
    Ok(query_as(select).fetch_all(pool).await?)
}
