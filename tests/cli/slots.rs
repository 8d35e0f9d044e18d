//! Slot records: how `run` writes them, and how an operator finds and repairs a wrong one.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use client_support::clients::wait_for_waiters;
use lockwright::Client;
use serde_json::{Value, json};
use support::cluster::Cluster;
use tokio::process::Command;

use crate::Result;
use crate::harness::{Fixture, Outcome, PROGRAM};

/// Writes a record as any build would for this number of Unix seconds.
pub async fn complete(client: &Client, job: &str, seconds: u64) -> Result {
    let slot = UNIX_EPOCH + Duration::from_secs(seconds);
    let ran = client.lock(job).call_once(slot, async |_| anyhow::Ok(())).await?;
    ran.context("the slot was already completed")
}

async fn record(client: &Client, job: &str) -> Result<u64> {
    let text = client.fenced(format!("{job}:slot")).peek().await?.context("no record")?;
    Ok(text.trim_start_matches("completed ").parse()?)
}

async fn runs(fixture: &Fixture, args: &str) -> Result<bool> {
    let outcome = fixture.run(&format!("run {args} -- echo ran")).await?;
    Ok(outcome.assert_code(0).stdout == "ran\n")
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn spellings_of_a_date_can_be_mixed() -> Result {
    let fixture = Fixture::new().await?;
    for (slot, is_due) in [
        ("20250301", true),
        ("2025-03-01", false),
        ("2025030103", true),
        ("2025-03-01T04:00:00+01:00", false),
        ("202503010400", true),
        ("20250302", true),
        ("2025-04", true),
    ] {
        assert_eq!(
            runs(&fixture, &format!("a --slot {slot}")).await?,
            is_due,
            "{slot}"
        );
    }
    assert_eq!(record(&fixture.client, "a").await?, 1_743_465_600_000);
    // `date +%Y%j` is not recognized, so it counts as Unix seconds.
    let unknown = fixture.run("run a -q --slot 2025100 -- echo ran").await?;
    unknown.assert_error(125, "1970-01-24T10:31:40Z is in 1970");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn misread_record_is_shared_with_released_builds_and_stops_no_job_silently() -> Result {
    let fixture = Fixture::new().await?;
    let client = &fixture.client;
    for (job, first) in [
        ("day", 20250301),
        ("hour", 2025030103),
        ("minute", 202503010300),
    ] {
        complete(client, job, first).await?;
        assert!(!runs(&fixture, &format!("{job} --slot {first}")).await?);
        assert!(runs(&fixture, &format!("{job} --slot {}", first + 1)).await?);
        assert!(
            complete(client, job, first + 1).await.is_err(),
            "{job} ran twice"
        );
        complete(client, job, first + 2).await?;
    }
    let doctor = fixture.run("doctor").await?;
    doctor.assert_code(0).assert_stdout("reset-slot hour --to 2025-03-01T05:00:00Z");

    assert!(runs(&fixture, "day --every 1h").await?);
    let respelled = fixture.run("run minute -q --every 1h -- echo ran").await?;
    respelled.assert_error(125, "misread the compact date of 2025-03-01T03:02:00Z");
    fixture
        .run("reset-slot minute --to 2025-03-01T03:02:00Z --yes")
        .await?
        .assert_code(0);
    assert!(!runs(&fixture, "minute --slot 202503010302").await?);
    assert!(runs(&fixture, "minute --every 1h").await?);

    // As Unix seconds, this wrong date is in 1970.
    complete(client, "wrong", 20990301).await?;
    let stopped = fixture.run("run wrong -q --slot 20250301 -- echo ran").await?;
    stopped.assert_error(125, "2099-03-01T00:00:00Z, is in the future");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn future_record_is_reported_everywhere_until_it_is_reset() -> Result {
    let fixture = Fixture::new().await?;
    // The year 2100, and milliseconds that were passed as seconds.
    for (seconds, time) in [
        (4_102_444_800, "2100-01-01T00:00:00Z"),
        (1_800_000_000_000, "year 9999"),
    ] {
        complete(&fixture.client, "backup", seconds).await?;
        let skipped = fixture.run("run backup -q -n -E 0 --slot 2025-03-01 -- echo ran").await?;
        assert_eq!(skipped.stdout, "");
        for text in [
            time,
            "2025-03-01T00:00:00Z",
            "`lockwright reset-slot backup`",
        ] {
            skipped.assert_error(125, text);
        }
        let doctor = fixture.run("doctor").await?;
        doctor
            .assert_code(1)
            .assert_stdout("FAIL  slots: job \"backup\"")
            .assert_stdout(time);
        let listing = fixture.run("slots").await?;
        listing
            .assert_stdout(time)
            .assert_stdout("future")
            .assert_error(0, "reset-slot backup");

        fixture.run("reset-slot backup").await?.assert_error(125, "use --yes");
        fixture.run("reset-slot backup --yes").await?.assert_code(0).assert_stdout(time);
        fixture.run("slots").await?.assert_code(0).assert_stdout("none");
        assert!(runs(&fixture, "backup --slot 2025-03-01").await?);
    }
    fixture.run("doctor").await?.assert_code(0).assert_stdout("ok    slots");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn waiter_continues_the_misread_record_that_the_holder_creates() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let released_build = async {
        wait_for_waiters(&fixture.client, "a", 1).await;
        fixture
            .client
            .fenced("a:slot")
            .set(guard.token(), "completed 20250301000")
            .await?;
        anyhow::Ok(guard.unlock().await?)
    };
    let (has_run, ()) = tokio::try_join!(runs(&fixture, "a --slot 20250301"), released_build)?;
    assert!(!has_run);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn slots_that_would_stop_a_job_are_reported() -> Result {
    let fixture = Fixture::new().await?;
    assert!(runs(&fixture, "a --slot 23").await?);
    assert!(!runs(&fixture, "a --slot 22").await?);
    fixture
        .run("run a -q --slot 00 -- echo ran")
        .await?
        .assert_error(125, "has started over");
    fixture
        .run("reset-slot a --to 2099-01-01 --yes")
        .await?
        .assert_error(125, "in the future");
    fixture
        .run("run a -q --slot 2099-01-01 -- echo ran")
        .await?
        .assert_error(0, "in the future");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn local_time_east_of_utc_is_no_error() -> Result {
    let fixture = Fixture::new().await?;
    let job = format!("a --slot @{}", UNIX_EPOCH.elapsed()?.as_secs() + 13 * 3600);
    assert!(runs(&fixture, &job).await? && !runs(&fixture, &job).await?);
    fixture.run("doctor").await?.assert_code(0).assert_stdout("WARN  slots");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn early_tick_gets_the_slot_that_is_about_to_begin() -> Result {
    let fixture = Fixture::new().await?;
    // A period of about 27 days, of which one begins in 3 to 4 s. A late run has the same slot.
    let soon = UNIX_EPOCH.elapsed()?.as_millis() as u64 + 4000;
    let count = soon / (27 * 24 * 3_600_000);
    let period = soon / count;
    assert!(runs(&fixture, &format!("a --every {period}ms")).await?);
    assert_eq!(record(&fixture.client, "a").await?, count * period);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reset_spares_a_running_job_and_other_values() -> Result {
    let fixture = Fixture::new().await?;
    let client = &fixture.client;
    fixture.run("slots").await?.assert_error(1, "no job");
    fixture.run("reset-slot a --yes").await?.assert_error(1, "no record");
    client.fenced("parking:slot").set(1, "12").await?;
    let foreign = fixture.run("reset-slot parking --yes").await?;
    foreign.assert_error(125, "does not record a slot");

    complete(client, "a", 60).await?;
    let running = client.lock("a").await?;
    fixture.run("reset-slot a --yes -w 0").await?.assert_error(124, "is held");
    let reset = fixture.command("reset-slot a --yes -w 1h").spawn()?;
    wait_for_waiters(client, "a", 1).await;
    client.fenced("a:slot").set(running.token(), "completed 120000").await?;
    running.unlock().await?;
    Outcome::of(reset).await?.assert_error(1, "has changed");
    assert_eq!(record(client, "a").await?, 120_000);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn crontab_of_the_manual_works_in_an_empty_environment() -> Result {
    let (fixture, home) = (Fixture::new().await?, tempfile::tempdir()?);
    let manual = include_str!("../../docs/cli.md")
        .split_once("```crontab\n")
        .context("no crontab")?;
    let installed = Path::new(PROGRAM).parent().context("no directory")?.display().to_string();
    let crontab = manual.1.split("```").next().unwrap_or_default();
    let crontab = crontab.replace("redis://redis.internal", &fixture.server.url());
    let crontab = crontab.replace("/usr/local/bin", &installed);
    let (entries, variables): (Vec<_>, Vec<_>) = crontab.lines().partition(|it| it.contains('*'));
    assert_eq!(entries.len(), 2);

    for entry in entries {
        let line = entry.splitn(6, ' ').last().unwrap_or_default();
        assert!(
            !line.replace(r"\%", "").contains('%'),
            "cron cuts {line:?} short"
        );
        let script = home.path().join(line.rsplit(' ').next().unwrap_or_default());
        fs::write(&script, "#!/bin/sh\necho ran\n")?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
        let mut cron = Command::new("/bin/sh");
        cron.args(["-c", &line.replace(r"\%", "%")]).current_dir(&home).env_clear();
        cron.envs(variables.iter().filter_map(|it| it.split_once('=')));
        let outcome =
            Outcome::of(cron.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?).await?;
        assert_eq!(
            (&*outcome.assert_code(0).stdout, &*outcome.stderr),
            ("ran\n", "")
        );
    }
    fixture.run("slots").await?.assert_stdout("sync").assert_stdout("report");
    Ok(())
}

async fn records_are_listed_and_reset(url: &str) -> Result {
    let cli = async |args: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command
            .args(["--url", url, "--namespace", "jobs"])
            .args(args)
            .kill_on_drop(true);
        Outcome::of(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?).await
    };
    let names = async |pattern: &str| {
        let jobs: Vec<Value> =
            serde_json::from_str(&cli(&["slots", "--json", pattern]).await?.stdout)?;
        anyhow::Ok(Value::from_iter(jobs.iter().map(|job| job["name"].clone())))
    };
    assert_eq!(names("*").await?, json!([]));

    let client = Client::connect(url).namespace("jobs").await?;
    let odd = r"a/{%_!\[?ü} '";
    for job in ["a", odd, "b:slot", "b_"] {
        complete(&client, job, 4_102_444_800).await?;
    }
    client.fenced("parking:slot").set(1, "12").await?;
    client.fenced("stock").set(1, "completed 1").await?;
    complete(&Client::connect(url).namespace("other").await?, "c", 60).await?;
    assert_eq!(names("*").await?, json!(["a", odd, "b:slot", "b_"]));
    assert_eq!(names(&format!("{odd}*")).await?, json!([odd]));
    assert_eq!(names("b_*").await?, json!(["b_"]));

    cli(&["reset-slot", odd, "--yes"]).await?.assert_code(0);
    complete(&client, odd, 60).await?;
    let listed: Value = serde_json::from_str(&cli(&["slots", "--json", odd]).await?.stdout)?;
    let time = "1970-01-01T00:01:00Z";
    let job = json!({ "name": odd, "slot": 60_000, "time": time, "status": null, "advice": null });
    assert_eq!(listed, json!([job]));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn records_on_redis_cluster() -> Result {
    records_are_listed_and_reset(&Cluster::start(3, 0).await.url()).await
}

macro_rules! on_service {
    ($test:ident, $feature:literal, $service:ident, $reason:literal) => {
        #[cfg(feature = $feature)]
        #[tokio::test]
        #[ignore = $reason]
        async fn $test() -> Result {
            let service = support::service::Service::$service();
            records_are_listed_and_reset(&service.url()).await
        }
    };
}

on_service!(
    records_on_postgres,
    "postgres",
    postgres,
    "needs PostgreSQL"
);
on_service!(records_on_mysql, "mysql", mysql, "needs MariaDB");
on_service!(records_on_etcd, "etcd", etcd, "needs etcd");
on_service!(
    records_on_zookeeper,
    "zookeeper",
    zookeeper,
    "needs ZooKeeper"
);

#[tokio::test]
#[ignore = "needs Redis"]
async fn skip_can_have_its_own_exit_code() -> Result {
    let fixture = Fixture::new().await?;
    let run = "run -q --slot 2025-03-01 --skip-exit-code 9 a -- echo ran";
    assert_eq!(fixture.run(run).await?.assert_code(0).stdout, "ran\n");
    let skipped = fixture.run(run).await?;
    assert_eq!(skipped.assert_code(9).stdout.clone() + &skipped.stderr, "");
    assert!(!runs(&fixture, "a -E 9 --slot 2025-03-01").await?);
    let unscheduled = fixture.run("run --skip-exit-code 9 a -- echo ran").await?;
    unscheduled.assert_error(125, "--slot");
    Ok(())
}

async fn assert_record_can_be_deleted(fixture: &Fixture, url: &str) -> Result {
    let client = Client::connect(url).await?;
    let run = async |args: &str| fixture.run(&format!("--url {url} {args}")).await;
    for job in ["old", "new"] {
        complete(&client, job, 1_000_000_000).await?;
    }
    run("reset-slot old --delete").await?.assert_error(125, "--yes");
    run("reset-slot old --delete --yes").await?.assert_error(0, "deleted");
    let listed = run("slots").await?;
    assert!(
        !listed.assert_stdout("new").stdout.contains("old"),
        "{listed:?}"
    );
    run("slots old").await?.assert_code(1);
    run("reset-slot old --delete --yes").await?.assert_error(1, "no record");

    complete(&client, "old", 1_000_000_000).await?;
    run("slots old").await?.assert_code(0);

    // A value of the application stays, and a name may be too long for a runner.
    let (foreign, long) = (client.fenced("old:runner"), "a".repeat(507));
    foreign.set(1, "web-3").await?;
    complete(&client, &long, 1_000_000_000).await?;
    for job in ["old", &long] {
        run(&format!("reset-slot {job} --delete --yes")).await?.assert_code(0);
    }
    assert_eq!(foreign.peek().await?.as_deref(), Some("web-3"));
    crate::runners::assert_deleted_job_waits_like_a_new_one(fixture, url).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn deleted_job_is_no_longer_listed() -> Result {
    let fixture = Fixture::new().await?;
    assert_record_can_be_deleted(&fixture, &fixture.server.url()).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn job_is_deleted_by_a_user_that_may_not_read_the_record_of_runners() -> Result {
    let fixture = Fixture::new().await?;
    complete(&fixture.client, "report", 1_000_000_000).await?;
    let rules = "ACL SETUSER ops on >rose &* +@all ~lockwright:{report}* ~lockwright:{report:slot}* \
        ~lockwright:{lockwright:* ~lockwright:{ops-*";
    fixture.server.connection().ok(&rules.split_whitespace().collect::<Vec<_>>());

    let url = format!(
        "redis://ops:rose@127.0.0.1:{}?name=ops",
        fixture.server.port()
    );
    let deleted = fixture.run(&format!("--url {url} reset-slot report --delete --yes")).await?;
    deleted.assert_error(0, "\"report:runner\" was not deleted");
    fixture.run("slots report").await?.assert_code(1);
    Ok(())
}

/// Like ZooKeeper, etcd cannot delete a fenced value.
#[cfg(feature = "etcd")]
#[tokio::test]
#[ignore = "needs Redis and etcd"]
async fn deleted_job_is_no_longer_listed_on_etcd() -> Result {
    let etcd = support::service::Service::etcd();
    assert_record_can_be_deleted(&Fixture::new().await?, &etcd.url()).await
}
