//! PostgreSQL's schemas and their rows, and the table of `transaction`.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Deserialize;
use serde_json::Value;
use support::database::{connect, create_database};
use support::service::Service;

use crate::checks::assert_opens_whole;
use crate::fixture::{FORMATS, Fixture};
use crate::read_file;

const FENCE: &str = "public.lockwright_fence";
/// Applications have copied this into their migrations, so it cannot change.
const CREATE_FENCE: &str =
    "CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL)";

#[derive(Deserialize)]
struct Database {
    /// Files in `fixtures/schemas`, which ran in one transaction.
    schemas: Vec<String>,
    sequences: BTreeMap<String, i64>,
    tables: BTreeMap<String, Value>,
}

/// Returns the URL of a new database.
async fn load(fixture: &Fixture<Database>, server: &Service) -> Result<String> {
    let Database {
        schemas,
        sequences,
        tables,
    } = &fixture.server;
    let url = create_database(server).await?;
    let admin = connect(&url).await?;
    let files = schemas.iter().map(|name| read_file(&format!("schemas/{name}")));
    admin.batch_execute(&files.collect::<Result<String>>()?).await?;
    if tables.contains_key(FENCE) {
        admin.batch_execute(CREATE_FENCE).await?;
    }
    for (table, rows) in tables {
        let insert = format!(
            "INSERT INTO {table} OVERRIDING SYSTEM VALUE
            SELECT * FROM json_populate_recordset(NULL::{table}, $1::text::json)"
        );
        admin.execute(&insert, &[&rows.to_string()]).await?;
    }
    for (sequence, value) in sequences {
        let shift = if sequence == "lockwright.token" {
            fixture.counter_shift()
        } else {
            0
        };
        admin
            .batch_execute(&format!("SELECT setval('{sequence}', {})", value + shift))
            .await?;
    }
    let age = format!("interval '1 ms' * {}", fixture.age_ms);
    let refresh = format!("UPDATE lockwright.ticket SET ends = ends + {age}");
    admin.batch_execute(&refresh).await?;
    Ok(url)
}

/// Format 1 has schema 1, which the client upgrades when it connects.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_format_opens() -> Result<()> {
    let server = Service::postgres();
    for format in FORMATS {
        let fixture = Fixture::read(format, "postgres")?;
        let url = load(&fixture, &server).await?;
        assert_opens_whole(&url, &fixture.client, fixture.counter_shift()).await?;
    }
    Ok(())
}

#[cfg(feature = "sqlx-postgres-0_8")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn fence_table_keeps_its_tokens() -> Result<()> {
    use std::time::Duration;

    use lockwright::sql::FencedPool;
    use lockwright::{Client, LockError};

    /// Sorted. A build that encoded one of these differently would fence it in another row.
    const NAMES: [&str; 4] = ["NULL", r#"a "b", {c}\'d"#, "parcel:7", "ü"];
    const SELECT: &str = r#"SELECT name, token FROM lockwright_fence ORDER BY name COLLATE "C""#;

    let server = Service::postgres();
    for format in [10, 11] {
        let fixture = Fixture::read(format, "postgres")?;
        let url = load(&fixture, &server).await?;
        let pool = sqlx_0_8::PgPool::connect(&url).await?;
        let rows = async || sqlx_0_8::query_as::<_, (String, i64)>(SELECT).fetch_all(&pool).await;
        let patient = FencedPool::new(pool.clone()).time_limit(Duration::from_secs(3600));

        // Once the rows are ahead of the clock, a holder on another backend has a stale token.
        let shift = format!(
            "UPDATE {FENCE} SET token = token + {}",
            fixture.counter_shift()
        );
        connect(&url).await?.batch_execute(&shift).await?;
        let stored = rows().await?;
        let memory = Client::connect("memory://").await?;
        for name in NAMES {
            let stale = memory.lock(name).await?;
            let rejected = stale.transaction(&patient, async |_| anyhow::Ok(())).await;
            let error: LockError = rejected.expect_err(name).downcast()?;
            assert!(matches!(error, LockError::RolledBack { .. }), "{error}");
        }
        assert_eq!(rows().await?, stored);

        let client = Client::connect(&url).await?;
        let guard = client.lock_all(NAMES).await?;
        let raised = NAMES.map(|name| (name.to_owned(), guard.token_of(name).expect("a token")));
        guard.transaction(&patient, async |_| anyhow::Ok(())).await?;
        assert_eq!(rows().await?, raised);
    }
    Ok(())
}
