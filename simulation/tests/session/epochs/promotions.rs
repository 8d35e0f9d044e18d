//! Fixed cases of a holder whose server has a replica. Each runs at every phase of the health checks and
//! of the replica's acknowledgements.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::{Instant, sleep, timeout};

use super::scenarios::{Site, lock};
use super::{Hosting, LinkEnd};
use crate::error::{LockError, LossReason};
use crate::locks::Guard;
use crate::owner::Owner;
use crate::primary::standing::Chooser;
use crate::protocol::Kind;
use crate::protocol::timing::{GATE, MIN_PROMOTION_DELAY};
use crate::{MILLI, SECOND, up_to};

const PHASES: u64 = 40;

struct Holds {
    /// The replica has it.
    old: Guard,
    young: Guard,
}

impl Site {
    fn replicated(chooser: Chooser, seed: u64) -> Self {
        let hosting = Hosting {
            replica: Some(chooser),
            ..Hosting::default()
        };
        Self::hosted(hosting, seed)
    }

    async fn acquire(&self, name: &str) -> Result<Guard, LockError> {
        lock(&self.holder, Kind::Exclusive, name).lock().await
    }

    /// The old hold has just been renewed in some of the phases.
    async fn hold(&self) -> Holds {
        let old = self.acquire("old").await.unwrap();
        sleep(8 * SECOND + up_to(4 * SECOND)).await;
        let young = self.acquire("young").await.unwrap();
        sleep(up_to(700 * MILLI)).await;
        Holds { old, young }
    }

    fn cut_off_authority(&self) {
        self.node.connection("holder").set_reaches_authority(false);
    }

    fn move_to_primary(&self, client: &str) {
        self.node.move_to_primary(&self.node.connection(client));
    }

    async fn stall(&self, length: Duration) {
        self.node.cut_off("holder");
        sleep(length).await;
        self.node.reconnect(&self.node.connection("holder"));
        sleep(3 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stall_of_five_seconds_loses_no_hold() {
    for seed in 0..PHASES {
        let site = Site::replicated(Chooser::Name, seed);
        if seed % 2 == 0 {
            site.node.end_link(LinkEnd::Closed);
        }
        let Holds { old, young } = site.hold().await;
        site.cut_off_authority();
        let connection = site.node.connection("holder");
        let restore_authority = async {
            sleep(5 * SECOND).await;
            connection.set_reaches_authority(true);
        };
        tokio::join!(site.stall(5 * SECOND), restore_authority);
        assert!(old.is_held() && young.is_held(), "seed {seed}");
    }
}

/// The server also leaves the new connections unanswered, until it continues.
#[tokio::test(start_paused = true)]
async fn brief_stall_of_a_primary_without_its_replica_loses_no_hold() {
    for seed in 0..4 * PHASES {
        let site = Site::replicated(Chooser::Name, seed);
        site.node.end_link(LinkEnd::Closed);
        let Holds { old, young } = site.hold().await;
        sleep(up_to(2 * SECOND)).await;
        site.node.stop_for(1500 * MILLI + up_to(1500 * MILLI));
        sleep(8 * SECOND).await;
        assert!(old.is_held() && young.is_held(), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_question_that_hangs_loses_no_hold() {
    let site = Site::replicated(Chooser::Name, 0);
    site.node.end_link(LinkEnd::Closed);
    let Holds { old, young } = site.hold().await;
    site.node.connection("holder").loses_question.store(true, Relaxed);
    sleep(8 * SECOND).await;
    assert!(old.is_held() && young.is_held());
}

#[tokio::test(start_paused = true)]
async fn long_stall_loses_no_hold_while_the_authority_names_the_server() {
    for seed in 0..PHASES {
        let site = Site::replicated(Chooser::Sentinels, seed);
        let Holds { old, young } = site.hold().await;
        site.stall(15 * SECOND).await;
        assert!(old.is_held() && young.is_held(), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_stall_behind_a_name_ends_only_what_the_replica_may_lack() {
    for seed in 0..PHASES {
        let site = Site::replicated(Chooser::Name, seed);
        let Holds { old, young } = site.hold().await;
        site.node.end_link(LinkEnd::Silent(Instant::now() - SECOND));
        site.cut_off_authority();
        site.node.cut_off("holder");
        let ended = timeout(MIN_PROMOTION_DELAY + GATE, young.lost()).await;
        assert!(ended.is_ok() && old.is_held(), "seed {seed}");
        assert_eq!(young.loss_reason(), Some(LossReason::Unconfirmed));
    }
}

#[tokio::test(start_paused = true)]
async fn holds_on_a_primary_that_is_cut_off_end_before_the_replica_would_drop_them() {
    for seed in 0..PHASES {
        let site = Site::replicated(Chooser::Sentinels, seed);
        let Holds { old, young } = site.hold().await;
        let (cut_at, replicated) = (Instant::now(), old.remaining());
        site.node.end_link(LinkEnd::Silent(cut_at));
        site.cut_off_authority();
        let latest = site.acquire("latest").await.unwrap();
        sleep(MIN_PROMOTION_DELAY + GATE - cut_at.elapsed()).await;
        assert!(!latest.is_held() && old.is_held(), "seed {seed}");
        assert!(
            old.remaining() + cut_at.elapsed() <= replicated,
            "seed {seed}"
        );
        let error = site.acquire("refused").await.unwrap_err();
        assert!(
            error.to_string().contains("no longer be the primary"),
            "{error}"
        );
        drop(young);
    }
}

#[tokio::test(start_paused = true)]
async fn primary_without_its_replica_keeps_working_and_is_soon_left_alone() {
    let site = Site::replicated(Chooser::Name, 0);
    let Holds { old, young } = site.hold().await;
    let questions = || site.node.connection("holder").questions.load(Relaxed);
    assert_eq!(questions(), 0);
    site.node.end_link(LinkEnd::Closed);
    sleep(130 * SECOND).await;
    let asked = questions();
    assert!((55..=62).contains(&asked), "{asked}");
    site.cut_off_authority();
    sleep(100 * SECOND).await;
    let _guard = site.acquire("more").await.unwrap();
    assert!(old.is_held() && young.is_held());
    assert_eq!(questions(), asked);
}

#[tokio::test(start_paused = true)]
async fn busy_client_checks_at_most_twice_a_second_and_never_waits_for_that() {
    let site = Site::replicated(Chooser::Name, 0);
    let connection = site.node.connection("holder");
    let round_trip = 100 * MILLI;
    *connection.round_trip.lock().unwrap() = round_trip;
    // A handshake measures the distance.
    site.node.reconnect(&connection);
    sleep(SECOND).await;
    let (held, started) = (site.acquire("held").await.unwrap(), Instant::now());
    for number in 0..300 {
        let asked_at = Instant::now();
        let _guard = site.acquire(&number.to_string()).await.unwrap();
        assert!(asked_at.elapsed() < round_trip * 3 / 2);
    }
    let checks = connection.checks.load(Relaxed);
    assert!(
        checks as f64 <= 2.0 * started.elapsed().as_secs_f64().ceil(),
        "{checks}"
    );

    held.unlock().await.unwrap();
    sleep(2 * SECOND).await;
    let checks = connection.checks.load(Relaxed);
    sleep(60 * SECOND).await;
    assert_eq!(connection.checks.load(Relaxed), checks);
    let asked_at = Instant::now();
    let _guard = site.acquire("after a pause").await.unwrap();
    assert!(asked_at.elapsed() < round_trip * 3 / 2);
}

/// The rival's confirmation can be 2 s old, and nobody renews the hold on its server.
#[tokio::test(start_paused = true)]
async fn hold_that_is_about_to_expire_on_the_old_primary_does_not_outlast_that() {
    let mut grants = 0;
    for seed in 0..PHASES {
        let site = Site::replicated(Chooser::Name, seed);
        site.node.end_link(LinkEnd::Closed);
        let long = site.acquire("long").await.unwrap();
        let short = lock(&site.holder, Kind::Exclusive, "short").lease(SECOND).await.unwrap();
        let rival = async {
            let wanted = lock(&site.rival, Kind::Exclusive, "short");
            while !matches!(wanted.try_lock().await, Ok(Some(_))) {
                sleep(50 * MILLI).await;
            }
            assert!(!short.is_held(), "seed {seed}");
            grants += u32::from(site.node.connection("rival").is_to_deposed.load(Relaxed));
        };
        let promotion = async {
            sleep(3 * SECOND + up_to(2 * SECOND)).await;
            site.node.promote(site.node.snapshot());
            site.move_to_primary("holder");
            sleep(100 * MILLI).await;
            assert!(short.is_held(), "seed {seed}");
        };
        let both = async { tokio::join!(rival, promotion) };
        timeout(30 * SECOND, both).await.unwrap();
        assert_eq!(short.loss_reason(), Some(LossReason::Unconfirmed));
        assert!(long.is_held(), "seed {seed}");
    }
    assert!(grants > 0, "the old primary has granted nothing");
}

#[tokio::test(start_paused = true)]
async fn idle_client_follows_a_promotion_to_restore_a_record_that_the_replica_lacks() {
    for seed in 0..PHASES {
        let site = Site::replicated(Chooser::Name, seed);
        let runs = async |client| {
            let work = async |_| Ok::<_, LockError>(());
            let job = lock(client, Kind::Exclusive, "job");
            job.call_once(UNIX_EPOCH + SECOND, work).await.unwrap().is_some()
        };
        let replicated = site.node.snapshot();
        site.node.end_link(LinkEnd::Silent(Instant::now()));
        assert!(runs(&site.holder).await);
        sleep(MIN_PROMOTION_DELAY + up_to(20 * SECOND)).await;
        site.node.promote(replicated);
        site.move_to_primary("rival");
        assert!(!runs(&site.rival).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn client_is_idle_again_once_the_replica_has_its_record() {
    let site = Site::replicated(Chooser::Name, 0);
    let work = async |_| Ok::<_, LockError>(());
    let job = lock(&site.holder, Kind::Exclusive, "job");
    job.call_once(UNIX_EPOCH + SECOND, work).await.unwrap();
    sleep(60 * SECOND).await;
    let checks = site.node.connection("holder").checks.load(Relaxed);
    assert!((2..=4).contains(&checks), "{checks}");
}

/// The server answers the waiter's rechecks, but none of its grants counts.
#[tokio::test(start_paused = true)]
async fn waiter_does_not_hide_an_unconfirmed_primary_from_another_task() {
    let site = Site::replicated(Chooser::Sentinels, 0);
    let owner = Owner::new();
    let read = || owner.scope(lock(&site.holder, Kind::Read, "a").lock());
    let _reader = read().await.unwrap();
    sleep(3 * SECOND).await;
    site.node.end_link(LinkEnd::Closed);
    site.cut_off_authority();
    sleep(2 * SECOND).await;
    let writer = lock(&site.holder, Kind::Write, "a").lease(6 * SECOND);
    let attempt = async {
        sleep(SECOND).await;
        let exclusive = lock(&site.holder, Kind::Write, "a");
        timeout(5 * SECOND, owner.scope(exclusive.try_lock())).await
    };
    tokio::select! {
        result = writer.lock() => panic!("{result:?}"),
        result = attempt => assert!(matches!(result, Ok(Err(LockError::Unavailable(_)))), "{result:?}"),
    }
}

/// The client cannot tell for how long the replica has been missing.
#[tokio::test(start_paused = true)]
async fn client_that_has_never_seen_the_replica_needs_a_confirmation_too() {
    for seed in 0..PHASES {
        let site = Site::replicated(Chooser::Name, seed);
        site.node.promote(site.node.snapshot());
        site.node.end_link(LinkEnd::Closed);
        site.move_to_primary("holder");
        let guard = site.acquire("a").await.unwrap();
        sleep(up_to(2 * SECOND)).await;
        site.cut_off_authority();
        assert!(timeout(GATE, guard.lost()).await.is_ok(), "seed {seed}");
        assert!(site.acquire("b").await.is_err(), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn hold_that_is_about_to_expire_on_the_old_primary_cannot_be_kept() {
    let site = Site::replicated(Chooser::Name, 0);
    let long = site.acquire("long").await.unwrap();
    let short = lock(&site.holder, Kind::Exclusive, "short").lease(SECOND).await.unwrap();
    site.node.promote(site.node.snapshot());
    site.move_to_primary("holder");
    sleep(100 * MILLI).await;
    assert!(short.is_held());
    assert_eq!(short.keep_for(60 * SECOND).await, Err(LockError::Lost));
    long.keep_for(60 * SECOND).await.unwrap();
}
