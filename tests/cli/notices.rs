//! What the output says about a mistake or an incident.

use support::time::{TEST_TIMEOUT, within};

use crate::Result;
use crate::harness::{Fixture, Outcome, PROGRAM};

#[tokio::test]
#[ignore = "needs Redis"]
async fn oversized_value_is_not_echoed_in_full() -> Result {
    let fixture = Fixture::new().await?;
    for value in ["9", "Z", "ü\n"].map(|text| text.repeat(100_000 / text.len())) {
        for flag in [
            "--slot=",
            "--every=",
            "--wait=",
            "--lease=",
            "--permits=",
            "--",
        ] {
            let outcome = fixture.run(&format!("run a {flag}{value} -- true")).await?;
            let length = outcome.assert_code(125).stderr.len();
            assert!(length < 1000, "{flag}: {length} bytes");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn url_without_a_scheme_gets_a_usable_example() -> Result {
    let outcome = Fixture::new().await?.run("ls --url 127.0.0.1:6379").await?;
    outcome.assert_error(125, "redis://");
    assert!(!outcome.stderr.contains("memory"), "{outcome:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lease_that_looks_like_milliseconds_is_reported() -> Result {
    const WARNING: &str = "`lease` is 30000 without a unit, which means 8h 20m";
    let fixture = Fixture::new().await?;
    let url = format!("--url {}?lease=30000", fixture.server.url());
    for setting in [&url, "--lease 30000"] {
        fixture
            .run(&format!("{setting} run -q a -- true"))
            .await?
            .assert_error(0, WARNING);
        let doctor = fixture.run(&format!("{setting} doctor")).await?;
        doctor.assert_stdout(&format!("WARN  {WARNING}"));
        assert!(!doctor.stderr.contains(WARNING), "{doctor:?}");
    }
    for setting in [&format!("{url} --lease 30000s"), "--lease 999"] {
        let outcome = fixture.run(&format!("{setting} run a -- true")).await?;
        assert!(
            !outcome.assert_code(0).stderr.contains("unit"),
            "{outcome:?}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn long_name_widens_only_its_own_row() -> Result {
    let fixture = Fixture::new().await?;
    let long = "x".repeat(400);
    let _guard = fixture.client.lock_all(["short", &long]).await?;
    let listing = fixture.run("ls").await?;
    let (wide, others): (Vec<_>, Vec<_>) =
        listing.stdout.lines().partition(|line| line.starts_with(&long));
    assert_eq!((wide.len(), others.len()), (1, 2), "{listing:?}");
    assert!(others.iter().all(|line| line.len() < 80), "{listing:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn busy_lock_names_the_cache_that_holds_it() -> Result {
    let fixture = Fixture::new().await?;
    let orders = fixture.client.cache("order", 8).lease(std::time::Duration::from_secs(300));
    orders.get("42", async { anyhow::Ok(1) }).await?;
    let outcome = fixture.run("run -n order:42 true").await?;
    outcome.assert_error(124, "is held by a cache in web-3");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn busy_lock_names_a_long_lease() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").lease(std::time::Duration::from_secs(30_000)).await?;
    let outcome = fixture.run("run -n a true").await?;
    outcome.assert_error(124, "is held by web-3, whose lease has 8h");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn waiter_says_that_the_killed_holder_has_expired() -> Result {
    let fixture = Fixture::new().await?;
    let holder = format!("run --url {}?name=web-1&lease=3s a", fixture.server.url());
    // If the machine stalls, the lease can end before the waiter has seen it run down.
    within(3 * TEST_TIMEOUT, async {
        loop {
            let mut killed = fixture.start(&format!("{holder} -- echo ready; sleep 600")).await?;
            killed.child.kill().await?;
            let waiter = fixture.run("run -q a -- true").await?;
            if waiter.assert_code(0).stderr.contains("took over") {
                waiter.assert_error(0, r#"took over lock "a" from web-1, whose lease expired"#);
                return Ok(());
            }
        }
    })
    .await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn namespace_variable_alone_is_refused() -> Result {
    let fixture = Fixture::new().await?;
    let run = async |value: &str, args: &str| {
        Outcome::of(fixture.command(args).env("LOCKWRIGHT_NAMESPACE", value).spawn()?).await
    };
    for args in ["run a -- echo ran", "ls", "release a --yes", "doctor"] {
        let outcome = run("shop", args).await?;
        outcome.assert_error(125, r#"LOCKWRIGHT_NAMESPACE is "shop""#);
        assert_eq!(outcome.stdout, "");
    }

    let in_url = format!(
        "--url {}?Namespace=mall run b -- true",
        fixture.server.url()
    );
    let nested = format!("--namespace mall run b -- '{PROGRAM}' run -n b true");
    for (value, args) in [
        ("shop", "--namespace shop run b -- true"),
        ("shop", &in_url),
        ("shop", &nested),
        ("lockwright\n", "run b -- true"),
        ("", "run b -- true"),
    ] {
        assert_eq!(run(value, args).await?.assert_code(0).stderr, "", "{args}");
    }
    Ok(())
}
