//! A request or a sweep that fails does not affect the other requests of its session.

use lockwright::{Client, LockError, Owner};
use support::mysql::Admin;
use support::service::Service;

use super::assert_locks_work;
use crate::Result;

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn oversized_owner_fails_only_its_own_request() -> Result {
    let server = Service::mysql();
    let mut admin = Admin::connect(&server).await;
    admin.execute("SET GLOBAL max_allowed_packet = 65536").await;
    let client = Client::connect(server.url()).await?;
    let acquire = async |name: &str, owner_bytes: usize| {
        let owner = Owner::from("x".repeat(owner_bytes));
        owner.scope(async { client.lock(name).await }).await
    };
    // Several rounds, because requests share a batch only if they arrive together.
    for _ in 0..5 {
        // The last two fit into a packet only separately.
        let (small, oversized, large, also_large) = tokio::join!(
            acquire("a", 1),
            acquire("b", 40_000),
            acquire("c", 20_000),
            acquire("d", 20_000)
        );
        assert!(
            matches!(&oversized, Err(LockError::Refused(message)) if message.contains("max_allowed_packet")),
            "{oversized:?}"
        );
        for guard in [small, large, also_large] {
            guard?.unlock().await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn locks_work_while_sweeps_fail() -> Result {
    let server = Service::mysql();
    let mut admin = Admin::connect(&server).await;
    Client::connect(server.url()).await?.close().await;
    admin
        .execute("INSERT INTO lockwright_locks (lock_name, token) VALUES ('unused', 1)")
        .await;
    // A permanent error, and a transient one.
    for state in ["45000", "70100"] {
        admin
            .execute(&format!(
                "DROP TRIGGER IF EXISTS fail;
            CREATE TRIGGER fail BEFORE DELETE ON lockwright_locks FOR EACH ROW
                SIGNAL SQLSTATE '{state}'"
            ))
            .await;
        assert_locks_work(&server.url()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn locks_work_while_an_expired_hold_cannot_be_removed() -> Result {
    let server = Service::mysql();
    let mut admin = Admin::connect(&server).await;
    Client::connect(server.url()).await?.close().await;
    admin
        .execute(
            "INSERT INTO lockwright_locks (lock_name, token, held_permits) VALUES ('stuck', 1, 1)",
        )
        .await;
    let lock_row = |table| {
        format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN;
            SELECT 1 FROM {table} WHERE lock_name = 'stuck' FOR UPDATE"
        )
    };
    let fail_deletes = |state| {
        format!(
            "CREATE TRIGGER fail BEFORE DELETE ON lockwright_holds FOR EACH ROW
                IF OLD.lock_name = 'stuck' THEN SIGNAL SQLSTATE '{state}'; END IF"
        )
    };
    for obstacle in [
        lock_row("lockwright_locks"),
        lock_row("lockwright_holds"),
        fail_deletes("45000"),
        fail_deletes("70100"),
    ] {
        // The previous clients must not remove the hold before the obstacle is in place.
        admin
            .wait_until("COUNT(*) = 1 FROM information_schema.processlist WHERE db = 'app'")
            .await;
        admin
            .execute("REPLACE INTO lockwright_holds VALUES ('stuck', 'x:1', 'x:1', 1, 1, 1, 2, 0)")
            .await;
        admin.execute(&obstacle).await;
        assert_locks_work(&server.url()).await?;
        if obstacle.contains("FOR UPDATE") {
            assert_eq!(admin.status("Com_kill").await, 0, "a session was blocked");
        }
        let remaining: u64 = admin.get("SELECT COUNT(*) FROM lockwright_holds").await;
        assert_eq!(remaining, 1, "{obstacle}");
        admin.execute("ROLLBACK; DROP TRIGGER IF EXISTS fail").await;
    }

    let _client = Client::connect(server.url()).await?;
    admin.wait_until("COUNT(*) = 0 FROM lockwright_holds").await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn expiry_resumes_after_one_failure() -> Result {
    let server = Service::mysql();
    Client::connect(server.url()).await?.close().await;
    let mut admin = Admin::connect(&server).await;
    admin
        .wait_until("COUNT(*) = 1 FROM information_schema.processlist WHERE db = 'app'")
        .await;
    let next_session: u64 = admin.get("SELECT CONNECTION_ID() + 1").await;
    admin
        .execute(&format!(
            "INSERT INTO lockwright_holds VALUES ('expired', 'x:1', 'x:1', 1, 1, 1, 2, 0);
            CREATE TRIGGER fail BEFORE DELETE ON lockwright_holds FOR EACH ROW
                IF CONNECTION_ID() = {next_session} THEN SIGNAL SQLSTATE '70100'; END IF"
        ))
        .await;
    // A fallback from TLS would use a second session ID.
    let _client = Client::connect(format!("{}?ssl-mode=DISABLED", server.url())).await?;
    admin.wait_until("COUNT(*) = 0 FROM lockwright_holds").await;
    Ok(())
}
