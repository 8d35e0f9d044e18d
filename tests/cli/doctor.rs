//! `lockwright doctor`.

use client_support::clients::wait_until_no_locks;
use futures_util::future::try_join_all;
use lockwright::Client;
use serde_json::Value;
use support::cluster::Cluster;
use support::proxy::Proxy;
use support::sentinel::{Sentinel, start_primary, start_replica, wait_for_replicas};
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::Result;
use crate::harness::Fixture;

#[tokio::test]
#[ignore = "needs Redis"]
async fn passes_a_healthy_server() -> Result {
    let fixture = Fixture::new().await?;
    let outcome = fixture.run("doctor").await?;
    outcome.assert_code(0).assert_stdout("handoff");
    assert!(!outcome.stdout.contains("FAIL"), "{outcome:?}");
    assert!(!outcome.stdout.contains("linsert"), "{outcome:?}");
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn names_the_acl_rule_that_fair_queues_lack() -> Result {
    let fixture = Fixture::new().await?;
    fixture.server.connection().ok(&["ACL", "SETUSER", "default", "-linsert"]);
    fixture.run("doctor").await?.assert_code(0).assert_stdout("+linsert");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn denied_key_is_not_taken_for_a_missing_linsert() -> Result {
    let fixture = Fixture::new().await?;
    let asks_for_linsert = async |rules: &str| {
        let command = format!("ACL SETUSER default {rules}");
        fixture.server.connection().ok(&Vec::from_iter(command.split(' ')));
        let outcome = fixture.run("doctor").await?;
        anyhow::Ok(outcome.stdout.contains("may not run LINSERT"))
    };
    // This admits the random name with which a client checks its connection.
    assert!(
        !asks_for_linsert("resetkeys ~lockwright:{*-????????}* ~lockwright:{lockwright:*").await?
    );
    assert!(!asks_for_linsert("~lockwright:{lockwright-doctor*").await?);
    assert!(asks_for_linsert("-linsert").await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_an_eviction_policy_as_json() -> Result {
    let fixture = Fixture::new().await?;
    fixture
        .server
        .connection()
        .ok(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    fixture.server.connection().ok(&["CONFIG", "SET", "maxmemory", "1gb"]);
    let outcome = fixture.run("doctor --json").await?;
    let mut failures: Vec<Value> = serde_json::from_str(&outcome.assert_code(1).stdout)?;
    failures.retain(|finding| finding["ok"] == false);
    assert_eq!(failures.len(), 1, "{failures:?}");
    assert!(
        failures[0]["text"].to_string().contains("noeviction"),
        "{failures:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_permission_persistence_and_replication_problems() -> Result {
    let fixture = Fixture::new().await?;
    let directory = tempfile::tempdir()?;
    let server = Server::start_with(&["--dir", &directory.path().display().to_string()]);
    directory.close()?;
    server.connection().ok(&["BGSAVE"]);
    server.connection().ok(&[
        "ACL", "SETUSER", "worker", "on", ">rose", "~*", "&*", "+@all", "-rpush",
    ]);
    let port = server.port().to_string();
    let _replicas = [(); 2].map(|()| Server::start_with(&["--replicaof", "127.0.0.1", &port]));
    eventually("two replicas and a failed save", || {
        let info = server.connection().ok(&["INFO"]).text();
        info.contains("connected_slaves:2") && info.contains("rdb_last_bgsave_status:err")
    })
    .await;

    fixture
        .run(&format!(
            "doctor --url redis://worker:rose@127.0.0.1:{port}"
        ))
        .await?
        .assert_code(1)
        .assert_stdout("+rpush")
        .assert_stdout("disk write failed");
    let redisson = server.url().replace("redis://", "redisson://");
    let outcome = fixture.run(&format!("doctor --url {redisson}")).await?;
    outcome.assert_code(1).assert_stdout("min-replicas-to-write");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reports_an_unreachable_redlock_server() -> Result {
    let fixture = Fixture::new().await?;
    let mut servers = [(); 3].map(|()| Server::start());
    servers[2].kill();
    let proxies = [0, 1].map(|index| Proxy::to(servers[index].port()));
    proxies.iter().for_each(|proxy| proxy.fake_uptime(true));
    let ports = [proxies[0].port(), proxies[1].port(), servers[2].port()];
    let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let outcome = fixture.run(&format!("doctor --url redlock://{hosts}")).await?;
    outcome.assert_code(1).assert_stdout("refused");
    assert_eq!(outcome.stdout.matches("FAIL").count(), 1, "{outcome:?}");
    Ok(())
}

/// Forwards a connection, but turns each notification of a grant into one that clients ignore.
async fn hide_grants(mut client: TcpStream, server_port: u16) -> Result {
    let mut server = TcpStream::connect(("127.0.0.1", server_port)).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let replies = async {
        let mut bytes = vec![0; 65_536];
        while let length @ 1.. = from_server.read(&mut bytes).await? {
            let text = str::from_utf8(&bytes[..length])?;
            // In a notification, the word is followed by a ticket, and in a reply by a token.
            let text = text.replace("granted doctor-", "ignored doctor-");
            to_client.write_all(text.as_bytes()).await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        result = replies => result,
        result = tokio::io::copy(&mut from_client, &mut to_server) => Ok(result.map(drop)?),
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn fails_if_notifications_are_lost() -> Result {
    let fixture = Fixture::new().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, server_port) = (listener.local_addr()?, fixture.server.port());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(hide_grants(client, server_port));
        }
    });
    fixture
        .run(&format!("doctor --url redis://{address}?name=doctor"))
        .await?
        .assert_code(1)
        .assert_stdout("FAIL  latency")
        .assert_stdout("waiters are not notified");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_warning_does_not_fail() -> Result {
    let outcome = Fixture::new().await?.run("doctor --json").await?;
    let findings: Vec<Value> = serde_json::from_str(&outcome.assert_code(0).stdout)?;
    let persistence = findings
        .iter()
        .find(|finding| finding["text"].to_string().contains("AOF is off"))
        .expect("a finding about persistence");
    assert_eq!(persistence["status"], "warning");
    assert_eq!(persistence["ok"], true);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn fails_without_any_one_of_the_required_commands() -> Result {
    const COMMANDS: &str = "info time exists pexpire pttl hdel hgetall hmget hset lindex lpop \
        lpos lrange lrem rpush publish pubsub scan";
    let fixture = Fixture::new().await?;
    let port = fixture.server.port();
    try_join_all(COMMANDS.split(' ').map(async |command| -> Result {
        let denied = format!("-{command}");
        fixture.server.connection().ok(&[
            "ACL", "SETUSER", command, "on", ">rose", "~*", "&*", "+@all", &denied,
        ]);
        // Each refused release is retried for this long.
        let url = format!("redis://{command}:rose@127.0.0.1:{port}?unavailable_after=3s");
        let args = format!("doctor --url {url}");
        let outcome = fixture.run(&args).await?;
        if outcome.stdout.is_empty() {
            outcome.assert_error(125, "refused the client");
        } else {
            assert_eq!(outcome.code, Some(1), "{command}: {outcome:?}");
        }
        Ok(())
    }))
    .await?;
    Ok(())
}

#[cfg(all(feature = "postgres", feature = "etcd", feature = "zookeeper"))]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn passes_the_other_backends_and_leaves_no_locks() -> Result {
    use support::service::Service;

    let fixture = Fixture::new().await?;
    for start in [
        Service::redisson,
        Service::postgres,
        Service::etcd,
        Service::zookeeper,
    ] {
        let service = start();
        let url = service.url();
        // The second run finds the fenced value of the first.
        for _ in 0..2 {
            let outcome = fixture.run(&format!("doctor --url {url}")).await?;
            outcome.assert_code(0).assert_stdout("renew");
        }
        fixture.run(&format!("ls --url {url}")).await?.assert_error(1, "no active lock");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn passes_with_the_acl_rules_that_the_error_suggests() -> Result {
    let fixture = Fixture::new().await?;
    let port = fixture.server.port();
    for scheme in ["redis", "redisson"] {
        let mut set_user = vec!["ACL", "SETUSER", "worker", "reset", "on", ">rose"];
        fixture.server.connection().ok(&set_user);
        let args = format!("doctor --url {scheme}://worker:rose@127.0.0.1:{port}/1");
        let error = fixture.run(&args).await?.stderr.replace("NAMESPACE", "lockwright");
        let (_, rules) = error.split_once("the ACL rules ").expect(&error);

        set_user.extend(rules.trim_end_matches([')', '\n']).split(' '));
        fixture.server.connection().ok(&set_user);
        fixture.run(&args).await?.assert_code(0);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn passes_a_redisson_cluster_with_the_suggested_acl_rules() -> Result {
    let (fixture, cluster) = (Fixture::new().await?, Cluster::start(3, 0).await);
    let set_rules = |rules: &str| {
        for node in 0..3 {
            cluster.ok(node, &format!("ACL SETUSER worker reset on >rose {rules}"));
        }
    };
    let url = cluster.redisson_url().replace("://", "://worker:rose@");
    let args = format!("doctor --url {url}");
    set_rules("-@all");
    let error = fixture.run(&args).await?.stderr;
    let (_, rules) = error.split_once("the ACL rules ").expect(&error);
    let rules = rules.trim_end_matches([')', '\n']);
    set_rules(rules);
    fixture.run(&args).await?.assert_code(0);

    let holder = Client::connect(&url).await?;
    let guard = holder.lock("jobs").await?;
    let ls = fixture.run(&format!("ls --url {url}")).await?;
    ls.assert_code(0).assert_stdout("jobs");
    guard.unlock().await?;

    // Without either command, the waiters of one language would miss the other's releases.
    if cluster.has_shard_channels() {
        set_rules(&format!("{rules} -spublish"));
        let outcome = fixture.run(&format!("{args}?unavailable_after=3s")).await?;
        outcome.assert_code(1).assert_stdout("FAIL");

        set_rules(&format!("{rules} -ssubscribe"));
        let _guard = Client::connect(&url).await?.lock("jobs").await?;
        let waiter = Client::connect(&url).await?.lock("jobs").lock();
        let error = with_timeout("the refusal", waiter).await.unwrap_err();
        assert!(error.to_string().contains(rules), "{error}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn native_url_warns_about_redisson_locks() -> Result {
    const THREAD: &str = "8743c9c0-0795-4907-87fd-6c719a6b4586:1";
    let (fixture, cluster) = (Fixture::new().await?, Cluster::start(3, 0).await);
    let finding = async |url: &str| -> Result<Value> {
        let outcome = fixture.run(&format!("doctor --json --url {url}")).await?;
        let findings: Vec<Value> = serde_json::from_str(&outcome.assert_code(0).stdout)?;
        let is_about_redisson = |it: &Value| it["text"].to_string().contains("Redisson:");
        Ok(findings.into_iter().find(is_about_redisson).expect("a finding"))
    };
    let url = fixture.server.url();
    let command = |line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        fixture.server.connection().ok(&words);
    };

    // Neither an application's hash nor a native lock of another namespace is mistaken for one.
    command("HSET session visits 1");
    command("EXPIRE session 600");
    let native = Client::connect(format!("{url}?namespace=other")).await?;
    let _guard = native.lock("a").await?;
    assert_eq!(finding(&url).await?["status"], "ok");

    command(&format!("HSET jobs {THREAD} 1"));
    command("EXPIRE jobs 600");
    let warning = finding(&url).await?;
    assert_eq!(warning["status"], "warning");
    assert!(warning["text"].to_string().contains("jobs"), "{warning}");

    // A user who cannot read the hash still sees the names of a lock's other keys.
    command("ACL SETUSER worker on >rose ~lockwright:* &* +@all");
    let restricted = url.replace("://", "://worker:rose@");
    let partial = finding(&restricted).await?;
    assert!(partial["text"].to_string().contains("missed"), "{partial}");
    command(&format!("RPUSH redisson_lock_queue:{{jobs}} {THREAD}"));
    assert_eq!(finding(&restricted).await?["status"], "warning");

    assert_eq!(finding(&cluster.url()).await?["status"], "ok");
    let client = Client::connect(cluster.redisson_url()).await?;
    let _guard = client.lock("a").await?;
    assert_eq!(finding(&cluster.url()).await?["status"], "warning");
    Ok(())
}

/// Retrying would take the hour that the URL allows.
#[tokio::test]
#[ignore = "needs Redis"]
async fn does_not_retry_a_refused_connection() -> Result {
    let (fixture, socket) = (Fixture::new().await?, crate::harness::closed_port()?);
    let schemes = [
        ("redis", "", true),
        ("redis-cluster", "", true),
        ("redisson-cluster", "", true),
        ("redis-sentinel", "/group", true),
        ("postgres", "/db", cfg!(feature = "postgres")),
        ("mysql", "/db", cfg!(feature = "mysql")),
        ("etcd", "", cfg!(feature = "etcd")),
        ("zookeeper", "", cfg!(feature = "zookeeper")),
    ];
    for (scheme, path, _) in schemes.into_iter().filter(|(.., is_built)| *is_built) {
        let url = format!("{scheme}://{}{path}", socket.local_addr()?);
        let args = format!("doctor --url {url}?unavailable_after=1h");
        fixture.run(&args).await?.assert_error(125, "refused");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn names_the_row_of_the_failover_table() -> Result {
    let (fixture, primary) = (Fixture::new().await?, start_primary());
    let doctor = format!("doctor --url {}", primary.url());
    fixture.run(&doctor).await?.assert_code(0).assert_stdout("row \"No replicas\"");
    let _replica = start_replica(&primary);
    wait_for_replicas(&primary, 1).await;
    let outcome = fixture.run(&doctor).await?;
    outcome
        .assert_code(0)
        .assert_stdout("row \"Replicas, with the default URL\"")
        .assert_stdout("3s or more is assumed");
    assert!(!outcome.stdout.contains("WARN  replicas"), "{outcome:?}");
    assert!(!outcome.stdout.contains("Sentinel"), "{outcome:?}");
    primary.connection().ok(&["ACL", "SETUSER", "default", "-info"]);
    fixture
        .run(&doctor)
        .await?
        .assert_code(1) // the other settings cannot be checked either
        .assert_stdout("WARN  replicas: hidden");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn fails_if_a_promotion_can_come_too_soon() -> Result {
    let (fixture, primary) = (Fixture::new().await?, start_primary());
    let _replica = start_replica(&primary);
    wait_for_replicas(&primary, 1).await;
    let sentinel = Sentinel::start(&format!("127.0.0.1 {}", primary.port()), "");
    let cluster = Cluster::start(1, 1).await;
    cluster.replicate(0, 1).await;
    wait_for_replicas(&cluster.nodes[0], 1).await;
    let urls = [
        format!("redis-sentinel://127.0.0.1:{}/main", sentinel.port()),
        format!("redis-cluster://127.0.0.1:{}", cluster.nodes[0].port()),
    ];
    for (millis, code) in [("2999", 1), ("3000", 0)] {
        sentinel
            .connection()
            .ok(&["SENTINEL", "SET", "main", "down-after-milliseconds", millis]);
        cluster.set(&format!("cluster-node-timeout {millis}"));
        for (url, setting) in urls.iter().zip(["down-after-milliseconds", "cluster-node-timeout"]) {
            let outcome = fixture.run(&format!("doctor --url {url}")).await?;
            outcome.assert_code(code).assert_stdout(&format!("{setting} is {millis}"));
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn warns_of_a_refusing_or_single_sentinel() -> Result {
    let fixture = Fixture::new().await?;
    let primary = format!("127.0.0.1 {}", fixture.server.port());
    let no_subscribe = "user default on nopass ~* &* +@all -subscribe";
    let sentinels =
        ["", "", no_subscribe, "requirepass rose"].map(|it| Sentinel::start(&primary, it));
    let hosts = sentinels.each_ref().map(|it| format!("127.0.0.1:{}", it.port()));
    for scheme in ["redis-sentinel", "redisson-sentinel"] {
        for (listed, expected) in [
            (1, &["only one Sentinel"][..]),
            (2, &[]),
            (4, &[&hosts[2], &hosts[3]]),
        ] {
            let url = format!("{scheme}://{}/main", hosts[..listed].join(","));
            let outcome = fixture.run(&format!("doctor --url {url}")).await?;
            let lines = outcome.assert_code(0).stdout.lines();
            let warnings: Vec<_> = lines.filter(|it| it.starts_with("WARN  failover")).collect();
            assert_eq!(warnings.len(), expected.len(), "{outcome:?}");
            for (warning, text) in warnings.iter().zip(expected) {
                assert!(warning.contains(text), "{warning}");
            }
        }
    }
    Ok(())
}
