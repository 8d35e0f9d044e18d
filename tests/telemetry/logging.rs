//! Tracing spans and log events.

use lockwright::{Client, LockError, Owner};
use support::logs;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::time::{Instant, sleep, timeout};

use crate::{MILLI, Result, SECOND};

/// Returns this thread's captured lines, starting at index `from`.
fn lines_since(from: usize) -> Vec<String> {
    logs::thread_lines().split_off(from)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn wait_and_hold_spans_are_children_of_the_caller() -> Result {
    let server = Server::start();
    let _collecting = logs::collect();
    let client = Client::connect(server.url()).await?;
    let from = logs::thread_lines().len();
    let order = tracing::info_span!("order", number = 42);
    let work = async { anyhow::Ok(client.lock_all(["a", "b"]).await?) };
    let guard = tracing::Instrument::instrument(work, order).await?;
    let token = guard.token();
    let parent = "INFO order number=42";
    assert_eq!(
        lines_since(from),
        [
            parent.to_owned(),
            format!("DEBUG wait lock=\"a, b\" < {parent}"),
            format!("DEBUG hold lock=\"a, b\" token={token} < {parent}"),
        ]
    );
    guard.unlock().await?;
    Ok(())
}

/// The output must also contain no password or owner ID.
#[tokio::test]
#[ignore = "needs Redis"]
async fn normal_operation_logs_only_at_debug_level() -> Result {
    let server = Server::start_with(&["--requirepass", "sesame"]);
    let _collecting = logs::collect();
    let url = format!("redis://:sesame@127.0.0.1:{}?lease=6s", server.port());
    let (one, other) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let cached = one.rw_lock("b").cached();
    let guard = Owner::from("an owner that says sesame").scope(one.lock("a")).await?;
    assert!(other.lock("a").try_lock_for(100 * MILLI).await?.is_none());
    assert!(timeout(100 * MILLI, other.lock("a").lock()).await.is_err());
    let expiry = || Instant::now() + guard.remaining();
    let before = expiry();
    eventually("a renewal", || expiry() > before + SECOND).await;
    guard.unlock().await?;
    other.lock("a").await?.keep_for(MILLI).await?;
    cached.get(async { Ok::<_, LockError>(7) }).await?;
    other.lock("b").await?.unlock().await?;
    one.close().await;
    other.close().await;
    let lines = logs::thread_lines();
    assert!(
        lines.len() >= 8 && lines.iter().all(|line| line.starts_with("DEBUG")),
        "{lines:#?}"
    );
    assert!(
        !lines.iter().any(|line| line.contains("sesame")),
        "{lines:#?}"
    );
    Ok(())
}

/// Exactly one event is logged, whichever code path detects the loss.
#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_lock_is_logged_once_with_name_token_and_reason() -> Result {
    let server = Server::start();
    let _collecting = logs::collect();
    let client = Client::connect(server.url()).lease(6 * SECOND).await?;
    let command = |line: &str| drop(server.connection().ok(&line.split(' ').collect::<Vec<_>>()));
    for (scenario, reason) in [
        ("unresponsive server", "expired"),
        ("guard dropped after a runtime stall", "expired"),
        ("stuck holder", "max_hold"),
        ("data loss detected by renewal", "forgotten"),
        ("data loss detected by unlock", "forgotten"),
        ("data loss detected by keep_for", "forgotten"),
    ] {
        let from = logs::thread_lines().len();
        let lock = client.lock("a");
        let lock = match reason {
            "max_hold" => lock.max_hold(100 * MILLI),
            "expired" => lock.lease(SECOND),
            _ => lock,
        };
        let guard = with_timeout("the lock", lock.lock()).await?;
        let line = format!("lock=\"a\" token={} reason=\"{reason}\"", guard.token());
        let lost = || {
            lines_since(from)
                .iter()
                .filter(|line| line.contains("the lock is lost"))
                .count()
        };
        match scenario {
            "unresponsive server" => {
                server.signal("STOP");
                eventually("the log event", || lost() > 0).await;
                server.signal("CONT");
            }
            "guard dropped after a runtime stall" => {
                std::thread::sleep(SECOND);
                drop(guard);
            }
            "data loss detected by unlock" => {
                command("DEL lockwright:{a}");
                assert!(guard.unlock().await.is_err());
            }
            "data loss detected by keep_for" => {
                command("DEL lockwright:{a}");
                assert!(guard.keep_for(SECOND).await.is_err());
            }
            _ => {
                if reason == "forgotten" {
                    command("DEL lockwright:{a}");
                }
                with_timeout("the loss notification", guard.lost()).await;
                eventually("the log event", || lost() > 0).await;
                assert!(guard.unlock().await.is_err());
            }
        }
        sleep(SECOND / 2).await; // give the watchdog a chance to log a duplicate
        let lines = lines_since(from);
        assert!(
            lost() == 1 && lines.iter().any(|logged| logged.contains(&line)),
            "{scenario}: {line}: {lines:#?}"
        );
    }
    Ok(())
}
