//! Which holds the lock script restores, and what it refuses meanwhile.

use simulation::database::{Keys, Message};

use super::holds::Hold;
use super::{EPOCH_KEY, EXCLUSIVE, PERMIT, READ, Site, tests};
use crate::{LOCK_KEY, MILLI, QUEUE_KEY};

tests! {
    holder_keeps_its_token_through_an_empty_restart,
    holder_replaces_its_predecessors_in_a_snapshot,
    former_owner_in_the_holders_client_cannot_reenter,
    former_lender_cannot_reenter,
    former_writer_cannot_reenter_beside_readers,
    permits_are_restored_to_a_semaphore_full_of_stale_holds,
    forced_holder_stays_out,
    forced_permit_stays_out_of_a_full_semaphore,
    holder_after_the_deadline_stays_out,
    upgrade_is_restored_in_either_order,
    lender_is_restored_beside_a_borrower_with_a_higher_token,
    lender_survives_a_loan_with_the_last_token_of_its_range,
    lender_in_a_snapshot_survives_a_borrower_with_a_higher_token,
    reader_is_restored_among_summarized_readers,
    reader_follows_the_writer_of_a_restored_downgrade,
    readers_survive_a_second_restart_from_one_snapshot,
    token_rises_beside_the_shared_holds_of_a_snapshot,
    forced_reader_stays_out_after_a_writer,
    flush_stops_every_grant,
    closed_epoch_grants_no_permit_beside_a_restored_one,
    second_flush_stops_a_reclaim,
}

pub fn holder_keeps_its_token_through_an_empty_restart(mut site: Site) {
    // A floor puts the token ahead of the clock, so only the restored one keeps the next above it.
    let ahead = site.server.db.now_us + 3_600_000 * MILLI;
    site.call(["try", "a:1", EXCLUSIVE, &ahead.to_string()]);
    let hold = site.hold("a:1", EXCLUSIVE);
    site.restart(Keys::new());
    assert_eq!(site.request("renew", "a:1", EXCLUSIVE), "closed");
    for _ in 0..2 {
        assert_eq!(site.reclaim(&hold), "granted");
    }
    site.open();
    assert_eq!(
        site.call(["renew", "a:1", EXCLUSIVE, "0"]),
        format!("granted {ahead} 0")
    );
    assert_eq!(site.request("try", "b:1", EXCLUSIVE), "busy");
    site.release(&hold);
    assert!(site.hold("b:1", EXCLUSIVE).token > hold.token);
}

pub fn holder_replaces_its_predecessors_in_a_snapshot(mut site: Site) {
    let readers = ["a:1", "b:1"].map(|ticket| site.hold(ticket, READ));
    assert_eq!(site.request("acquire", "c:1", EXCLUSIVE), "queued");
    let snapshot = site.snapshot();
    readers.iter().for_each(|reader| site.release(reader));
    let writer = site.hold("c:1", EXCLUSIVE);
    site.restart(snapshot);
    assert_eq!(site.reclaim(&writer), "granted");
    let is_told = |it: &&Message| it.payload.starts_with("gone ");
    assert_eq!(site.server.db.published.iter().filter(is_told).count(), 2);
    assert_eq!(site.holders(), ["c:1"]);
    assert!(!site.server.db.keys.contains_key(QUEUE_KEY));
    assert_eq!(site.reclaim(&readers[0]), "gone");
}

/// Its hold looks like a loan, whether it has survived or was restored after an earlier loss.
pub fn former_owner_in_the_holders_client_cannot_reenter(mut site: Site) {
    let [former, current] = ["former", "current"].map(|owner| format!("{EXCLUSIVE}{owner}"));
    for was_restored in [false, true] {
        let ended = site.hold("a:1", &former);
        if was_restored {
            site.restart(Keys::new());
            assert_eq!(site.reclaim(&ended), "granted");
            site.open();
        }
        let snapshot = site.snapshot();
        site.release(&ended);
        let holder = site.hold("a:2", &current);
        site.restart(snapshot);
        assert_eq!(site.reclaim(&holder), "granted");
        site.open();
        assert_eq!(site.request("try", "a:3", &former), "busy");
        site.release(&holder);
    }
}

/// The borrower has since acquired the lock by itself, in another client.
pub fn former_lender_cannot_reenter(mut site: Site) {
    let [lender, borrower] = ["lender", "borrower"].map(|owner| format!("{EXCLUSIVE}{owner}"));
    let ended = ["a:1", "a:2"].map(|ticket| site.hold(ticket, &lender));
    assert_eq!(site.request("assign", "a:2", &borrower), "granted");
    let snapshot = site.snapshot();
    ended.iter().for_each(|hold| site.release(hold));
    let holder = site.hold("b:1", &borrower);
    site.restart(snapshot);
    assert_eq!(site.reclaim(&holder), "granted");
    assert!(!site.holders().contains(&"a:1"));
    site.open();
    assert_eq!(site.request("try", "a:3", &lender), "busy");
}

/// After a downgrade, the readers have the token range of the write. Otherwise they have the next one.
pub fn former_writer_cannot_reenter_beside_readers(mut site: Site) {
    let [write, read] = [EXCLUSIVE, READ].map(|terms| format!("{terms}owner"));
    for is_downgrade in [true, false] {
        let ended = site.hold("a:1", &write);
        let snapshot = site.snapshot();
        let downgraded = is_downgrade.then(|| site.hold("a:2", &read));
        site.release(&ended);
        let own = downgraded.unwrap_or_else(|| site.hold("a:2", &read));
        let readers = [own, site.hold("b:1", READ)];
        site.restart(snapshot);
        assert_eq!(
            readers.each_ref().map(|it| site.reclaim(it)),
            ["granted"; 2]
        );
        assert_eq!(site.holders(), ["a:2", "b:1"]);
        site.open();
        assert_ne!(
            site.request("try", "a:3", &write),
            "granted",
            "{is_downgrade}"
        );
        readers.iter().for_each(|reader| site.release(reader));
    }
}

pub fn lender_is_restored_beside_a_borrower_with_a_higher_token(mut site: Site) {
    for lender_owner in ["", "lender"] {
        restore_lender_and_borrower(&mut site, lender_owner);
        site.restart(Keys::new());
        site.open();
    }
}

/// The loan `a:2` always precedes its lender `a:1`.
fn restore_lender_and_borrower(site: &mut Site, lender_owner: &str) {
    let lender = site.hold("a:1", &format!("{EXCLUSIVE}{lender_owner}"));
    let owned = |ticket: &str, token| Hold {
        ticket: ticket.to_owned(),
        terms: format!("{EXCLUSIVE}order"),
        token,
        since: lender.since,
    };
    let (loan, borrower) = (
        owned("a:2", lender.token),
        owned("b:1", lender.token + 1000),
    );
    for order in [
        [&loan, &lender, &borrower],
        [&loan, &borrower, &lender],
        [&borrower, &loan, &lender],
    ] {
        site.restart(Keys::new());
        assert_eq!(order.map(|hold| site.reclaim(hold)), ["granted"; 3]);
        assert_eq!(site.holders(), ["a:1", "a:2", "b:1"]);
    }
}

/// If the borrower comes first, it removes what it cannot tell from ended holds, and they are restored.
pub fn lender_in_a_snapshot_survives_a_borrower_with_a_higher_token(mut site: Site) {
    // If the next server's clock is behind, the holds do not look older than its epoch.
    for clock_step in [0, -10_000] {
        restore_lender_from_a_snapshot(&mut site, clock_step);
        site.restart(Keys::new());
        site.open();
    }
}

fn restore_lender_from_a_snapshot(site: &mut Site, clock_step: i64) {
    let [mut lender, mut loan] =
        ["a:1", "a:2"].map(|it| site.hold(it, &format!("{EXCLUSIVE}lender")));
    loan.terms = format!("{EXCLUSIVE}borrower");
    assert_eq!(site.request("assign", "a:2", &loan.terms), "granted");
    let snapshot = site.snapshot();
    site.sleep(clock_step);
    (lender.since, loan.since) = (site.server.db.now_us, site.server.db.now_us);
    let [writer, reader] = [EXCLUSIVE, READ].map(|terms| Hold {
        ticket: "b:1".to_owned(),
        terms: format!("{terms}borrower"),
        token: lender.token + 1000,
        since: lender.since,
    });
    for order in [
        [&loan, &lender, &writer],
        [&loan, &writer, &lender],
        [&writer, &loan, &lender],
        [&loan, &lender, &reader],
    ] {
        site.restart(snapshot.clone());
        assert_eq!(order.map(|hold| site.reclaim(hold)), ["granted"; 3]);
        assert_eq!(site.holders(), ["a:1", "a:2", "b:1"]);
    }
    // A reader is not recognized as a borrower, so a lender that follows it is told of its loss.
    site.restart(snapshot);
    assert_eq!(site.reclaim(&reader), "granted");
    site.reclaim(&loan);
    assert_eq!(site.reclaim(&lender), "gone");
}

/// Local handoffs have used up the lender's range.
pub fn lender_survives_a_loan_with_the_last_token_of_its_range(mut site: Site) {
    let lender = site.hold("a:1", EXCLUSIVE);
    let loan = Hold {
        ticket: "a:2".to_owned(),
        terms: format!("{READ}borrower"),
        token: lender.token + 63,
        since: lender.since,
    };
    site.restart(site.snapshot());
    assert_eq!(site.reclaim(&loan), "granted");
    assert_eq!(site.holders(), ["a:1", "a:2"]);
}

/// The semaphore is never free, so all of these holds have the same token.
pub fn permits_are_restored_to_a_semaphore_full_of_stale_holds(mut site: Site) {
    let stale = ["a:1", "a:2"].map(|ticket| site.hold(ticket, PERMIT));
    let snapshot = site.snapshot();
    let live = [("b:1", &stale[0]), ("c:1", &stale[1])].map(|(ticket, predecessor)| {
        site.release(predecessor);
        site.hold(ticket, PERMIT)
    });
    site.restart(snapshot);
    for hold in live.iter().rev() {
        assert_eq!(site.reclaim(hold), "granted");
    }
    site.open();
    stale.iter().for_each(|hold| site.release(hold));
    assert_eq!(site.request("try", "d:1", PERMIT), "busy");
}

/// The restart loses nothing, as with an append-only file.
pub fn forced_holder_stays_out(mut site: Site) {
    let forced = site.hold("a:1", EXCLUSIVE);
    site.request("end", "a:1", "");
    let without_successor = site.snapshot();
    let successor = site.hold("b:1", EXCLUSIVE);
    let with_successor = site.snapshot();
    site.release(&successor);
    for keys in [site.snapshot(), without_successor, with_successor] {
        site.restart(keys);
        assert_eq!(site.reclaim(&forced), "gone");
    }
    assert_eq!(site.holders(), ["b:1"]);
}

pub fn forced_permit_stays_out_of_a_full_semaphore(mut site: Site) {
    let forced = site.hold("a:1", PERMIT);
    site.hold("b:1", PERMIT);
    site.request("end", "a:1", "");
    site.sleep(10);
    site.hold("c:1", PERMIT);
    site.restart(site.snapshot());
    assert_eq!(site.reclaim(&forced), "gone");
    assert_eq!(site.holders(), ["b:1", "c:1"]);
}

pub fn holder_after_the_deadline_stays_out(mut site: Site) {
    let [punctual, late] = ["a:1", "b:1"].map(|ticket| site.hold(ticket, READ));
    site.restart(Keys::new());
    site.sleep(3998);
    assert_eq!(site.reclaim(&punctual), "granted");
    assert_eq!(site.reclaim(&late), "gone");
    // A hold that the server has is still renewed.
    assert_eq!(site.reclaim(&punctual), "granted");
}

pub fn upgrade_is_restored_in_either_order(mut site: Site) {
    let read = site.hold("a:1", &format!("{READ}owner"));
    let before_upgrade = site.snapshot();
    let write = site.hold("a:2", &format!("{EXCLUSIVE}owner"));
    for keys in [Keys::new(), before_upgrade] {
        for holds in [[&read, &write], [&write, &read]] {
            site.restart(keys.clone());
            assert_eq!(holds.map(|hold| site.reclaim(hold)), ["granted"; 2]);
            assert_eq!(site.holders(), ["a:1", "a:2"]);
            let renewal = site.call(["renew", "a:2", &write.terms, "0"]);
            assert_eq!(renewal, format!("granted {} 0", write.token));
        }
    }
}

/// A summary claims that the lock has only readers, and how many.
pub fn reader_is_restored_among_summarized_readers(mut site: Site) {
    site.server.db.subscriptions.insert("wake:c".to_owned());
    let readers = Vec::from_iter((1..=12).map(|number| site.hold(&format!("a:{number}"), READ)));
    let snapshot = site.snapshot();
    assert!(snapshot[LOCK_KEY].fields.iter().any(|(name, _)| name == "readers:0"));
    let last = site.hold("b:1", READ);
    site.restart(snapshot);
    assert_eq!(site.reclaim(&last), "granted");
    let summary = site.snapshot()[LOCK_KEY].fields.iter().find(|it| it.0 == "readers:0").cloned();
    assert!(summary.is_none_or(|it| it.1.split(' ').nth(4) == Some("13")));
    site.open();
    assert_eq!(site.request("acquire", "c:1", EXCLUSIVE), "queued");
    readers.iter().for_each(|reader| site.release(reader));
    assert_eq!(site.request("acquire", "c:1", EXCLUSIVE), "queued");
    site.release(&last);
    assert!(site.server.db.published.iter().any(|it| it.payload.starts_with("granted c:1")));
}

pub fn reader_follows_the_writer_of_a_restored_downgrade(mut site: Site) {
    let write = site.hold("a:1", EXCLUSIVE);
    let read = site.hold("a:2", &format!("{READ}a:1"));
    site.release(&write);
    site.restart(Keys::new());
    assert_eq!(site.reclaim(&read), "granted");
    site.open();
    // The writer's client may have assigned any token of the range.
    assert!(site.hold("b:1", READ).token >= write.token + 63);
}

pub fn readers_survive_a_second_restart_from_one_snapshot(mut site: Site) {
    site.hold("a:1", READ);
    let snapshot = site.snapshot();
    let older = site.hold("b:1", READ);
    site.restart(Keys::new());
    site.reclaim(&older);
    site.open();
    let younger = site.hold("c:1", READ);
    site.restart(snapshot);
    assert_eq!(
        [&younger, &older].map(|it| site.reclaim(it)),
        ["granted"; 2]
    );
}

/// One reader takes the fast path, twelve have a summary, and a permit takes the general rules.
pub fn token_rises_beside_the_shared_holds_of_a_snapshot(mut site: Site) {
    for (terms, count) in [(READ, 1), (READ, 12), (PERMIT, 1)] {
        site.restart(Keys::new());
        site.open();
        let stale = Vec::from_iter((0..count).map(|n| site.hold(&format!("a:{n}"), terms)));
        let snapshot = site.snapshot();
        stale.iter().for_each(|hold| site.release(hold));
        let writer = site.hold("b:1", EXCLUSIVE);
        site.release(&writer);
        site.restart(snapshot);
        site.open();
        let first = site.hold("c:1", terms);
        assert!(first.token > writer.token, "{count} x {terms}");
        site.release(&stale[0]);
        assert_eq!(site.hold("d:1", terms).token, first.token);
    }
}

pub fn forced_reader_stays_out_after_a_writer(mut site: Site) {
    let forced = site.hold("a:1", READ);
    site.request("end", "a:1", "");
    let writer = site.hold("b:1", EXCLUSIVE);
    site.release(&writer);
    site.hold("c:1", READ);
    site.restart(site.snapshot());
    assert_eq!(site.reclaim(&forced), "gone");
}

/// The client has noticed nothing, and its argument says that the epoch is open.
pub fn flush_stops_every_grant(mut site: Site) {
    site.restart(Keys::new());
    site.open();
    site.hold("a:1", EXCLUSIVE);
    site.server.db.keys.clear();
    for has_begun in [false, true] {
        if has_begun {
            site.begin("brief");
        }
        // The client then acquires the names one by one.
        assert_eq!(site.request("all", "b:1", EXCLUSIVE), "busy");
        for terms in [EXCLUSIVE, READ, PERMIT] {
            for operation in [
                "acquire", "try", "rejoin", "renew", "free", "release", "keep",
            ] {
                assert_eq!(
                    site.request(operation, "b:1", terms),
                    "closed",
                    "{operation} {terms}"
                );
            }
        }
        assert!(site.server.db.keys.keys().all(|key| key == EPOCH_KEY));
    }
}

pub fn closed_epoch_grants_no_permit_beside_a_restored_one(mut site: Site) {
    site.restart(Keys::new());
    site.open();
    let unaware = site.argument.clone();
    let [first, _] = ["a:1", "b:1"].map(|ticket| site.hold(ticket, PERMIT));
    site.restart(Keys::new());
    assert_eq!(site.reclaim(&first), "granted");
    site.argument = unaware;
    assert_eq!(site.request("try", "c:1", PERMIT), "closed");
}

pub fn second_flush_stops_a_reclaim(mut site: Site) {
    let hold = site.hold("a:1", EXCLUSIVE);
    site.restart(Keys::new());
    site.server.db.keys.clear();
    assert_eq!(site.reclaim(&hold), "closed");
}
