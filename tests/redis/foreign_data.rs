//! Another application's data under lockwright's keys is neither changed nor read as lock state.

use std::fmt::Debug;

use lockwright::LockError;
use support::resp::Reply;
use support::server::Server;
use support::time::with_timeout;

use crate::Result;
use crate::harness::{command, connect, redisson_url};

/// Commands that create foreign data. The key goes after the command name.
const FOREIGN_VALUES: &[&[&str]] = &[
    &["HSET", "visits", "7"],
    &["HSET", "token", "123456"],
    &["HSET", "token", "secret", "value", "x"],
    &["HSET", "token", "1", "value", "x", "ticket", "T-1"],
    &["HSET", "mode", "read"],
    &["HSET", "user:1", "1", "user:2", "1"],
    &["HSET", "past", "1 2 3 x", "future", "99999999999999 2 3 x"],
    &["RPUSH", "job", ""],
    &["RPUSH", "job 1 2 3 x"],
    &["HSET", "8743c9c0-0795-4907-87fd-6c719a6b4586:1", "text"],
    &["SET", "text"],
    &["SADD", "member"],
    &["ZADD", "1", "member"],
];

struct ForeignKey<'a> {
    server: &'a Server,
    key: &'a str,
    dump: Reply,
}

impl<'a> ForeignKey<'a> {
    /// Empties the server and stores `value` at `key`.
    fn create(server: &'a Server, key: &'a str, value: &[&str]) -> Self {
        println!("{key}: {value:?}");
        command(server, "FLUSHALL");
        server.connection().ok(&[&[value[0], key], &value[1..]].concat());
        let dump = server.connection().ok(&["DUMP", key]);
        Self { server, key, dump }
    }

    #[track_caller]
    fn assert_unchanged(&self) {
        let mut connection = self.server.connection();
        assert_eq!(connection.ok(&["DUMP", self.key]), self.dump);
        assert_eq!(connection.ok(&["PTTL", self.key]).int(), -1);
    }

    async fn assert_refuses<T: Debug>(
        &self,
        call: impl IntoFuture<Output = std::result::Result<T, LockError>>,
    ) {
        match with_timeout("the refusal", call.into_future()).await {
            Err(LockError::Refused(message)) => assert!(
                message.contains("another application's data") && message.contains(self.key),
                "{message}"
            ),
            other => panic!("expected a refusal, got {other:?}"),
        }
        self.assert_unchanged();
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn foreign_lock_key_is_refused_and_preserved() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    for value in FOREIGN_VALUES {
        let foreign = ForeignKey::create(&server, "lockwright:{a}", value);
        foreign.assert_refuses(client.lock("a")).await;
        foreign.assert_refuses(client.rw_lock("a").read()).await;
        foreign.assert_refuses(client.semaphore("a", 2)).await;
        foreign.assert_refuses(client.lock_all(["a", "b"])).await;
        assert!(client.inspect("a").await?.is_empty());
        assert!(client.inspect("a*").await?.is_empty());
        foreign.assert_unchanged();
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn foreign_queue_key_refuses_waiters_and_is_preserved() -> Result {
    let server = Server::start();
    let holder = connect(server.url()).await;
    let waiter = connect(server.url()).await;
    for value in FOREIGN_VALUES {
        let foreign = ForeignKey::create(&server, "lockwright:{a}:queue", value);
        let guard = holder.lock("a").await?;
        foreign.assert_refuses(waiter.lock("a")).await;
        let locks = waiter.inspect("*").await?;
        assert_eq!((locks[0].holders.len(), locks[0].waiters.len()), (1, 0));
        guard.unlock().await?;
        assert!(holder.inspect("a").await?.is_empty());
        foreign.assert_unchanged();
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn foreign_fenced_key_is_refused_and_preserved() {
    let server = Server::start();
    let fenced = connect(server.url()).await.fenced("a");
    for value in FOREIGN_VALUES {
        let foreign = ForeignKey::create(&server, "lockwright:{a}:fenced", value);
        foreign.assert_refuses(fenced.peek()).await;
        foreign.assert_refuses(fenced.get(1)).await;
        foreign.assert_refuses(fenced.set(i64::MAX, "new")).await;
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn foreign_redisson_keys_are_refused_and_preserved() -> Result {
    let server = Server::start();
    let client = connect(redisson_url(&server)).await;
    for value in FOREIGN_VALUES {
        let foreign = ForeignKey::create(&server, "cart", value);
        foreign.assert_refuses(client.lock("cart").try_lock()).await;
        foreign.assert_refuses(client.fair_lock("cart")).await;
        foreign.assert_refuses(client.rw_lock("cart").read()).await;
        command(&server, "EXPIRE cart 600");
        assert!(client.inspect("cart").await?.is_empty());
        assert!(client.inspect("*").await?.is_empty());

        for key in ["redisson_lock_queue:{a}", "redisson_lock_timeout:{a}"] {
            let foreign = ForeignKey::create(&server, key, value);
            client.lock("a").await?.unlock().await?;
            foreign.assert_refuses(client.fair_lock("a")).await;
        }
    }
    Ok(())
}
