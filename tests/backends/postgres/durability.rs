//! Grants, renewals and fenced writes commit durably. `tests/chaos` adds failovers.

use client_support::clients::wait_for_waiters;
use support::time::with_timeout;

use super::database::{Database, session};
use crate::{MILLI, Result};

/// Deferred triggers run at commit, so they see the mode that the commit uses.
const RECORD_COMMIT_MODES: &str = "
    CREATE TABLE commits (mode text);
    CREATE FUNCTION record_mode() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
        INSERT INTO commits VALUES (current_setting('synchronous_commit'));
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER holds AFTER INSERT OR UPDATE ON lockwright.ticket INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.token IS NOT NULL) EXECUTE FUNCTION record_mode();
    CREATE CONSTRAINT TRIGGER writes AFTER INSERT OR UPDATE ON lockwright.fenced INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION record_mode()";

const DRAIN_COMMIT_MODES: &str = "WITH drained AS (DELETE FROM commits RETURNING mode)
    SELECT string_agg(DISTINCT mode, ' ' ORDER BY mode) FROM drained";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn commit_mode_is_raised_but_never_lowered() -> Result {
    let database = Database::with_v1().await?;
    database.execute(RECORD_COMMIT_MODES).await?;
    database.client().await?;
    assert_commit_modes(&database).await
}

async fn assert_commit_modes(database: &Database) -> Result {
    for default in ["off", "local", "remote_write", "on", "remote_apply"] {
        database
            .execute(&format!(
                "ALTER ROLE app SET synchronous_commit = {default}"
            ))
            .await?;
        let client = database.unprivileged_client().await?;
        let guard = client.fair_lock("a").await?;
        let next = tokio::spawn(client.fair_lock("a").lock());
        wait_for_waiters(&client, "a", 1).await;
        guard.unlock().await?;
        let guard = with_timeout("the handoff", next).await??;
        client.fenced("value").set(guard.token(), "x").await?;
        guard.unlock().await?;
        // `lock_all` renews the first name to raise its token.
        let names = [1, 2].map(|index| format!("{index}-{}", fastrand::u64(..)));
        client.lock_all(names).await?.keep_for(1000 * MILLI).await?;
        client.close().await;

        let expected = if default == "remote_apply" {
            default
        } else {
            "on"
        };
        let modes: String = database.value(DRAIN_COMMIT_MODES).await?;
        assert_eq!(modes, expected, "with the default {default}");
    }
    Ok(())
}

/// Needs a single-threaded runtime, so that no background renewal flushes the WAL before the crash.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn handoff_from_a_v1_client_survives_a_crash() -> Result {
    let mut database = Database::with_v1().await?;
    database.client().await?;
    database.execute("ALTER ROLE app SET synchronous_commit = off").await?;
    database.execute("ALTER SYSTEM SET wal_writer_delay = '10s'").await?;
    database.execute("SELECT pg_reload_conf()").await?;
    let client = database.unprivileged_client().await?;
    database.call_v1("acquire", "old:1").await?;
    let next = tokio::spawn(client.lock("a").lock());
    wait_for_waiters(&client, "a", 1).await;
    database.call_v1("release", "old:1").await?;
    let guard = with_timeout("the handoff", next).await??;

    database.server.restart();
    let sql = "SELECT token FROM lockwright.ticket WHERE token IS NOT NULL";
    let holder = session(&database.server).await?.query_one(sql, &[]).await?;
    assert_eq!(holder.get::<_, i64>(0), guard.token());
    Ok(())
}
