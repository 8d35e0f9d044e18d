//! The schema of MySQL and MariaDB, and its rows.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde::Deserialize;
use serde_json::Value;
use support::mysql::Admin;
use support::service::Service;

use crate::checks::assert_opens_whole;
use crate::fixture::Fixture;
use crate::read_file;

#[derive(Deserialize)]
struct Database {
    /// A file in `fixtures/schemas`, in which `//` ends a statement.
    schema: String,
    /// The statements that preceded it. A procedure keeps the settings that it was created with.
    session: Vec<String>,
    tables: BTreeMap<String, Vec<BTreeMap<String, Value>>>,
}

fn literal(value: &Value) -> Result<String> {
    Ok(match value {
        Value::Null | Value::Number(_) => value.to_string(),
        Value::String(text) => {
            let digits: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
            format!("x'{digits}'")
        }
        other => bail!("unexpected column value {other}"),
    })
}

/// Returns the URL of a new database.
async fn load(fixture: &Fixture<Database>, server: &Service) -> Result<String> {
    let Database {
        schema,
        session,
        tables,
    } = &fixture.server;
    let name = format!("format_{}", fixture.client.format);
    Admin::connect(server).await.execute(&format!("CREATE DATABASE {name}")).await;
    let url = format!("mysql://root@127.0.0.1:{}/{name}", server.port());
    let mut admin = Admin::at(&url).await;
    let schema = read_file(&format!("schemas/{schema}"))?;
    for statement in session.iter().map(String::as_str).chain(schema.split_terminator("//\n")) {
        admin.execute(statement).await;
    }
    for (table, rows) in tables {
        for row in rows {
            let assign = |(column, value)| Ok(format!("{column} = {}", literal(value)?));
            let columns: Vec<_> = row.iter().map(assign).collect::<Result<_>>()?;
            admin.execute(&format!("INSERT INTO {table} SET {}", columns.join(", "))).await;
        }
    }
    let (age, shift) = (fixture.age_ms * 1000, fixture.counter_shift());
    admin
        .execute(&format!(
            "UPDATE lockwright_holds SET expires_at = expires_at + {age}"
        ))
        .await;
    admin
        .execute(&format!(
            "UPDATE lockwright_locks SET token = token + {shift}"
        ))
        .await;
    Ok(url)
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn every_format_opens() -> Result<()> {
    let server = Service::mysql();
    for format in [2, 3, 10, 11] {
        let fixture = Fixture::read(format, "mysql")?;
        let url = load(&fixture, &server).await?;
        assert_opens_whole(&url, &fixture.client, fixture.counter_shift()).await?;
    }
    Ok(())
}
