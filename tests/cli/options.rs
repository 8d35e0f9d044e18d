//! Global options, aliases, flock's flags, and input as people write it.

use serde_json::Value;

use crate::Result;
use crate::harness::{Fixture, PROGRAM};

#[tokio::test]
#[ignore = "needs Redis"]
async fn accepts_the_flags_of_flock() -> Result {
    let fixture = Fixture::new().await?;
    let _reader = fixture.client.rw_lock("a").read().await?;
    for (args, code, message) in [
        ("run -n a -- :", 124, "is held"),
        ("run -w 0.1 -E 7 a -- :", 7, "is held"),
        ("run -sn a -- exit 3", 3, ""),
        ("run -n -E 0 b -- exit 124", 124, ""),
        ("run -n -w 1 a -- :", 125, "cannot be used with"),
        ("run -E 256 a -- :", 125, "256"),
    ] {
        fixture.run(args).await?.assert_error(code, message);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn quiet_hides_a_busy_lock_but_not_an_error() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    let skipped = fixture.run("run -n --quiet --conflict-exit-code 0 a -- echo ran").await?;
    skipped.assert_code(0);
    assert_eq!(skipped.stdout + &skipped.stderr, "");
    fixture
        .run("run -nq -E 0 --lease 1ms a -- :")
        .await?
        .assert_error(125, "invalid lease");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lease_and_namespace_override_the_url_and_are_inherited() -> Result {
    let fixture = Fixture::new().await?;
    let _in_default_namespace = fixture.client.lock("a").await?;
    let url = format!(
        "\"{}?LEASE=5s&namespace=lockwright\"\r",
        fixture.server.url()
    );
    let args =
        format!("run --url {url} --lease 1h30m --namespace a:b -n a -- {PROGRAM} list --json");
    let locks: Value = serde_json::from_str(&fixture.run(&args).await?.assert_code(0).stdout)?;
    assert!(
        locks[0]["holders"][0]["left"].as_u64() > Some(3_600_000),
        "{locks}"
    );
    fixture
        .run("ls --namespace a&db=1")
        .await?
        .assert_error(125, "invalid namespace");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn rejects_the_memory_backend_in_any_spelling() -> Result {
    let fixture = Fixture::new().await?;
    for url in [
        "MEMORY://",
        "'memory://'",
        "\tmemory://",
        "\"'memory://'\"",
        "'\u{feff}memory://'",
    ] {
        let outcome = fixture.run(&format!("run --url {url} a -- :")).await?;
        outcome.assert_error(125, "not shared");
    }
    Ok(())
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn rejects_unsupported_options_before_the_command_starts() -> Result {
    let fixture = Fixture::new().await?;
    let zookeeper = support::service::Service::zookeeper();
    let redisson = fixture.server.url().replace("redis:", "redisson:");
    for (url, option) in [(zookeeper.url(), "--keep 1h"), (redisson, "--permits 2")] {
        let outcome = fixture.run(&format!("run --url {url} {option} a -- echo ran")).await?;
        outcome.assert_error(125, "does not support");
        assert_eq!(outcome.stdout, "");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn never_prints_the_control_characters_of_a_name() -> Result {
    const NAME: &str = "a\u{202e}b\x1b[2J\u{9b}";
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock(NAME).await?;
    let locks: Value = serde_json::from_str(&fixture.run("ls --json").await?.stdout)?;
    assert_eq!(locks[0]["name"], NAME);
    for (args, code) in [
        ("ls", 0),
        ("ls --json", 0),
        ("ls a NAME", 125),
        ("run -n NAME -- :", 124),
        ("run --max-hold 1ms NAME2 -- sleep 1000", 123),
        ("unlock --yes NAME", 0),
        ("unlock --yes NAME", 1),
    ] {
        let outcome = fixture.run(&args.replace("NAME", NAME)).await?;
        outcome.assert_code(code);
        let text = outcome.stdout + &outcome.stderr;
        assert!(text.contains("202e"), "{args}: {text:?}");
        assert!(
            !text.contains(['\u{202e}', '\x1b', '\u{9b}']),
            "{args}: {text:?}"
        );
    }
    Ok(())
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn write_lock_excludes_readers() -> Result {
    let fixture = Fixture::new().await?;
    let zookeeper = support::service::Service::zookeeper();
    let redisson = fixture.server.url().replace("redis:", "redisson:");
    for url in [zookeeper.url(), redisson, fixture.server.url()] {
        let reader = lockwright::Client::connect(&url).await?.rw_lock("a").read().await?;
        let write = format!("run --url {url} --write -n a -- :");
        fixture.run(&write).await?.assert_code(124);
        reader.unlock().await?;
        fixture.run(&write).await?.assert_code(0);
    }
    Ok(())
}
