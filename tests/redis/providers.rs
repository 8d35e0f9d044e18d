//! The restrictions of managed services and Redis-compatible servers, imposed by a mock.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::{Client, ConnectError, LockError};
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::harness::{command, connect, redisson_url};
use crate::provider_mock::Provider;
use crate::{Result, SECOND};

/// Pub/sub is sharded, a script needs a key, and there is no `WAIT`.
const ELASTICACHE_SERVERLESS: Provider = Provider {
    lua: "local function check(command)
        return command:find('^PUB') and 'ERR Script attempted to access keys that do not hash to the same slot'
      end",
    intercept: |command| match &*command[0] {
        "EVALSHA" if command[2] == "0" => {
            Some("{err='ERR Lua scripts without any input keys are not supported.'}")
        }
        "WAIT" => Some(r#"{err="ERR unknown command 'wait'"}"#),
        _ => None,
    },
};

/// Keys must be declared. As in Lua 5.4, `min` and `max` do not convert strings. `TIME` and `ZSCORE`
/// reply with numbers instead of strings, and `TIME` has whole milliseconds.
const DRAGONFLY: Provider = Provider {
    lua: "local real = redis
      local redis = setmetatable({}, { __index = real })
      function redis.call(command, ...)
        local reply = real.call(command, ...)
        if command == 'TIME' then return { tonumber(reply[1]), reply[2] - reply[2] % 1000 } end
        return command == 'ZSCORE' and reply and tonumber(reply) or reply
      end
      local math = { floor = math.floor }
      function math.min(a, b) return b < a and b or a end
      function math.max(a, b) return a < b and b or a end
      local function check(command, key)
        if command == 'TIME' or command:find('^PUB') then return end
        for _, declared in ipairs(KEYS) do
          if declared == key then return end
        end
        return 'ERR script tried accessing undeclared key, key: ' .. key
      end",
    ..Provider::UNRESTRICTED
};

/// Exercises FIFO handoff, shared reads, inspection and forced release.
async fn assert_locks_work(url: String) -> Result {
    let first = connect(url.clone()).await;
    let second = connect(url).await;

    let mut guard = first.fair_lock("fair").await?;
    let mut waiters = Vec::new();
    for client in [&second, &first, &second] {
        waiters.push(tokio::spawn(client.fair_lock("fair").lock()));
        wait_for_waiters(&first, "fair", waiters.len()).await;
    }
    assert_eq!(second.inspect("*").await?[0].waiters.len(), 3);
    for waiter in waiters {
        let token = guard.token();
        guard.unlock().await?;
        guard = with_timeout("the next waiter", waiter).await??;
        assert!(guard.token() > token);
    }
    guard.unlock().await?;

    let readers = [
        first.rw_lock("rw").read().await?,
        second.rw_lock("rw").read().await?,
    ];
    let writer = tokio::spawn(first.rw_lock("rw").write().lease(3 * SECOND).lock());
    wait_for_waiters(&first, "rw", 1).await;
    for reader in readers {
        reader.unlock().await?;
    }
    let writer = with_timeout("the writer", writer).await??;
    second.force_release(&second.inspect("rw").await?[0]).await?;
    with_timeout("the loss notification", writer.lost()).await;
    wait_until_no_locks(&first).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn waiters_poll_if_publish_is_sharded() -> Result {
    let server = Server::start();
    let url = ELASTICACHE_SERVERLESS.serve(&server);
    assert_locks_work(url.clone()).await?;

    let refusal = Client::connect(&url).keep_free().await;
    assert!(matches!(refusal, Err(ConnectError::Refused(message)) if message.contains("polling")));

    let client = connect(url).await;
    command(&server, "SCRIPT FLUSH");
    Ok(client.lock("a").await?.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn replicas_option_explains_that_it_needs_wait() -> Result {
    let server = Server::start();
    let serverless = ELASTICACHE_SERVERLESS.serve(&server);
    command(&server, "ACL SETUSER default -wait");
    for (url, remedy) in [(serverless, "remove the option"), (server.url(), "+wait")] {
        let refusal = connect(url + "?replicas=1").await.lock("a").await;
        assert!(
            matches!(&refusal, Err(LockError::Refused(message))
                if message.contains("`replicas`") && message.contains(remedy)),
            "{refusal:?}"
        );
    }
    Ok(())
}

/// Dragonfly reports a replica's role as `slave`, and puts a script's location before `READONLY`.
#[tokio::test]
#[ignore = "needs Redis"]
async fn client_outlasts_the_demotion_of_dragonfly() -> Result {
    static IS_DEMOTED: AtomicBool = AtomicBool::new(false);
    thread_local! {
        /// Each connection has its own thread. Its first `HELLO` has to switch protocols.
        static HAS_SUBSCRIBED: Cell<bool> = const { Cell::new(false) };
    }
    let provider = Provider {
        intercept: |command| match (&*command[0], IS_DEMOTED.load(SeqCst)) {
            ("SUBSCRIBE", _) => {
                HAS_SUBSCRIBED.set(true);
                None
            }
            ("HELLO", true) if HAS_SUBSCRIBED.get() => Some("{map={role='slave'}}"),
            ("EVALSHA", true) if command[2] != "0" => Some(
                "{err='ERR Error running script (call to a1): @user_script:2: -READONLY You cannot write'}",
            ),
            _ => None,
        },
        ..Provider::UNRESTRICTED
    };
    let server = Server::start();
    let url = provider.serve(&server);
    let client = connect(url.clone()).await;
    let guard = client.lock("a").await?;
    let old_connection = server.clients()[0]["id"].clone();

    IS_DEMOTED.store(true, SeqCst);
    let outage = client.ping().await;
    assert!(
        matches!(outage, Err(LockError::Unavailable(_))),
        "{outage:?}"
    );
    let refusal = Client::connect(url).await;
    assert!(
        matches!(&refusal, Err(ConnectError::Refused(message)) if message.contains("is a replica")),
        "{refusal:?}"
    );
    IS_DEMOTED.store(false, SeqCst);
    guard.unlock().await?;
    assert!(server.clients().iter().all(|it| it["id"] != old_connection));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn polling_can_be_requested() -> Result {
    let server = Server::start_with(&["--rename-command", "PUBLISH", ""]);
    let refusal = Client::connect(server.url()).await;
    assert!(matches!(refusal, Err(ConnectError::Refused(_))));
    assert_locks_work(server.url() + "?polling=true").await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn disabled_command_is_not_blamed_on_the_acl() {
    for command in ["PEXPIRE", "EVALSHA"] {
        let server = Server::start_with(&["--rename-command", command, ""]);
        for scheme in ["redis:", "redisson:"] {
            let url = server.url().replace("redis:", scheme);
            let result = async { anyhow::Ok(Client::connect(url).await?.lock("a").await?) };
            let message = result.await.unwrap_err().to_string();
            assert!(
                message.contains(command) && message.contains("rename-command"),
                "{message}"
            );
            assert!(!message.contains("ACL"), "{message}");
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn native_scripts_declare_their_keys() -> Result {
    assert_locks_work(DRAGONFLY.serve(&Server::start())).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn redisson_script_declares_its_keys() -> Result {
    let server = Server::start();
    assert_locks_work(DRAGONFLY.serve(&server).replace("redis:", "redisson:")).await
}

/// Dragonfly checks its memory before every command. The key `full` stands for a lack of it.
#[tokio::test]
#[ignore = "needs Redis"]
async fn renewal_that_is_refused_memory_keeps_the_hold() -> Result {
    let provider = Provider {
        lua: "local function check(command)
            if command == 'HSET' and redis.call('EXISTS', 'full') == 1 then
              redis.call('INCR', 'full')
              return 'ERR Out of memory'
            end
          end",
        ..Provider::UNRESTRICTED
    };
    let server = Server::start();
    let client = connect(provider.serve(&server)).await;
    let guard = client.lock("a").lease(9 * SECOND).await?;
    command(&server, "SET full 0");
    eventually("a renewal", || command(&server, "GET full").text() != "0").await;
    assert_eq!(command(&server, "HLEN lockwright:{a}").int(), 2);
    command(&server, "DEL full");
    assert!(connect(server.url()).await.lock("a").try_lock().await?.is_none());
    Ok(guard.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn redis_6_0_is_accepted() -> Result {
    let provider = Provider {
        intercept: |command| match command {
            [name] if name == "HELLO" => Some("{err='ERR wrong number of arguments'}"),
            // An earlier `HELLO` has to reach the server, to switch protocols.
            [name, _] if name == "HELLO" && HAS_SUBSCRIBED.get() => Some("{map={version='6.0.6'}}"),
            _ => {
                HAS_SUBSCRIBED.set(HAS_SUBSCRIBED.get() || command[0] == "SUBSCRIBE");
                None
            }
        },
        ..Provider::UNRESTRICTED
    };
    thread_local! {
        /// Each connection has its own thread.
        static HAS_SUBSCRIBED: Cell<bool> = const { Cell::new(false) };
    }
    let server = Server::start();
    assert_locks_work(provider.serve(&server)).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn server_without_resp3_is_refused() {
    let server = Server::start();
    command(&server, "ACL SETUSER worker on >sesame +@all");
    for intercept in [
        |command: &[String]| {
            (command[0] == "HELLO").then_some("{err='NOPROTO unsupported protocol version'}")
        },
        |command: &[String]| {
            (command[0] == "HELLO").then_some("{err='unsupported command `HELLO` sesame'}")
        },
    ] {
        let url = Provider {
            intercept,
            ..Provider::UNRESTRICTED
        }
        .serve(&server);
        for url in [url.replace("//", "//worker:sesame@"), url] {
            let refusal = Client::connect(url).await;
            assert!(
                matches!(&refusal, Err(ConnectError::Refused(message))
                    if message.contains("RESP3") && !message.contains("sesame")),
                "{refusal:?}"
            );
        }
    }
}

/// twemproxy closes the connection at any command that it does not know.
#[tokio::test]
async fn proxy_that_closes_the_connection_at_hello_is_named() -> Result {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("redis://{}", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move { client.read(&mut [0; 1024]).await });
        }
    });
    let client = Client::connect(url).lazy()?;
    // On a slow machine, a ping can time out before the first attempt has failed.
    with_timeout("the likely cause", async {
        loop {
            let error = client.ping().await.expect_err("no server replies");
            assert!(matches!(error, LockError::Unavailable(_)), "{error:?}");
            println!("{error}");
            if error.to_string().contains("twemproxy") {
                return Ok(());
            }
            tokio::time::sleep(SECOND / 20).await;
        }
    })
    .await
}

/// Redis 8.8 refuses `SUBSCRIBE` when it is full. The mock does so for earlier versions.
#[tokio::test]
#[ignore = "needs Redis"]
async fn holder_reconnects_to_a_full_server() -> Result {
    static IS_FULL: AtomicBool = AtomicBool::new(false);
    let provider = Provider {
        intercept: |command| {
            (command[0] == "SUBSCRIBE" && IS_FULL.load(SeqCst))
                .then_some("{err='OOM command not allowed'}")
        },
        ..Provider::UNRESTRICTED
    };
    let server = Server::start();
    let mocked = connect(provider.serve(&server) + "?lease=5s").await;
    let direct = connect(server.url() + "?lease=5s").await;
    let guards = [mocked.lock("a").await?, direct.lock("b").await?];

    IS_FULL.store(true, SeqCst);
    command(&server, "CONFIG SET maxmemory 1");
    command(&server, "CLIENT KILL TYPE pubsub");
    assert!(tokio::time::timeout(6 * SECOND, guards[0].lost()).await.is_err());
    assert_eq!(connect(server.url()).await.inspect("*").await?.len(), 2);

    IS_FULL.store(false, SeqCst);
    command(&server, "CONFIG SET maxmemory 0");
    eventually("both clients to subscribe again", || {
        let clients = server.clients();
        clients.len() == 2 && clients.iter().all(|client| client["sub"] == "2")
    })
    .await;
    for guard in guards {
        guard.unlock().await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_subscription_does_not_shift_replies() -> Result {
    let server = Server::start();
    let holder = connect(redisson_url(&server)).await;
    let _guards = (holder.lock("awaited").await?, holder.lock("busy").await?);
    let client = connect(redisson_url(&server)).await;
    command(&server, "ACL SETUSER default -subscribe");

    let attempts = futures_util::future::join_all((0..4).map(async |task| {
        for round in 0..3 {
            let free = client.fair_lock(format!("free-{task}-{round}"));
            let (free, busy) = tokio::join!(free.try_lock(), client.fair_lock("busy").try_lock());
            assert!(!matches!(busy, Ok(Some(_))), "acquired a held lock");
            assert!(
                !matches!(free, Ok(None)),
                "a free lock was reported as held"
            );
        }
    }));
    let (waited, _) = tokio::join!(biased; client.lock("awaited").lock(), attempts);
    assert!(waited.is_err());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn large_fenced_reads_leave_the_lock_connection_open() -> Result {
    let server = Server::start();
    server.connection().ok(&[
        "CONFIG",
        "SET",
        "client-output-buffer-limit",
        "pubsub 262144 0 0",
    ]);
    let client = connect(server.url()).await;
    let guard = client.lock("a").await?;
    let connection_id = server.clients()[0]["id"].clone();

    let (fenced, value) = (client.fenced("catalogue"), "x".repeat(500_000));
    fenced.set(guard.token(), &value).await?;
    let reads = futures_util::future::try_join_all((0..20).map(|_| fenced.peek())).await?;
    assert!(reads.iter().all(|read| read.as_ref() == Some(&value)));
    assert_eq!(server.clients()[0]["id"], connection_id);

    guard.unlock().await?;
    drop((fenced, client));
    eventually("all connections to close", || server.clients().is_empty()).await;
    Ok(())
}
