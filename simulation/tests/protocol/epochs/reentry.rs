//! Which of an owner's holds it can re-enter after a loss of data.

use simulation::database::Keys;

use super::{EXCLUSIVE, READ, Site, tests};

tests! {
    owner_waits_for_its_ended_hold,
    former_borrower_cannot_reenter_beside_its_lender,
    owner_reenters_a_hold_that_its_client_has_confirmed,
    owner_reenters_the_hold_of_a_client_without_epochs,
    owner_reenters_after_the_clock_has_stepped_back,
}

/// Nobody holds the lock at the loss, so no reclaim shows that the snapshot is old.
pub fn owner_waits_for_its_ended_hold(mut site: Site) {
    let [write, read] = [EXCLUSIVE, READ].map(|terms| format!("{terms}owner"));
    site.server.db.subscriptions.insert("wake:c".to_owned());
    for terms in [vec![&write], vec![&read, &write]] {
        let tickets = ["a:1", "a:2"].into_iter().zip(terms);
        let ended = Vec::from_iter(tickets.map(|(ticket, terms)| site.hold(ticket, terms)));
        let snapshot = site.snapshot();
        ended.iter().for_each(|hold| site.release(hold));
        let successor = site.hold("b:1", EXCLUSIVE);
        site.release(&successor);
        site.restart(snapshot);
        site.open();
        assert_eq!(site.request("enter", "c:1", &write), "busy");
        assert_eq!(site.request("try", "c:2", &read), "busy");
        assert_eq!(site.request("acquire", "c:3", &write), "queued");
        ended.iter().rev().for_each(|hold| site.release(hold));
        let next = site.hold("c:3", &write);
        assert!(next.token > successor.token);
        site.release(&next);
    }
}

pub fn former_borrower_cannot_reenter_beside_its_lender(mut site: Site) {
    let borrowed = format!("{EXCLUSIVE}borrower");
    let lender = site.hold("a:1", EXCLUSIVE);
    let duplicate = format!("{EXCLUSIVE}a:1");
    let loan = site.hold("a:2", &duplicate);
    assert_eq!(site.request("assign", "a:2", &borrowed), "granted");
    let ended = [loan, site.hold("b:1", &borrowed)];
    let snapshot = site.snapshot();
    ended.iter().for_each(|hold| site.release(hold));
    site.restart(snapshot);
    assert_eq!(site.reclaim(&lender), "granted");
    site.open();
    assert_eq!(site.request("try", "b:2", &borrowed), "busy");
    // The lender can lend again.
    assert_eq!(site.hold("a:3", &duplicate).token, lender.token);
    assert_eq!(site.request("assign", "a:3", &borrowed), "granted");
    assert_eq!(site.hold("b:3", &borrowed).token, lender.token);
}

/// A grant that no task had used is requested again, and a resumed hold gets its owner by `assign`.
pub fn owner_reenters_a_hold_that_its_client_has_confirmed(mut site: Site) {
    let owned = format!("{EXCLUSIVE}owner");
    for (terms, operation) in [
        (&*owned, "reclaim"),
        (&owned, "renew"),
        (&owned, "acquire"),
        (EXCLUSIVE, "assign"),
    ] {
        let hold = site.hold("a:1", terms);
        site.restart(site.snapshot());
        site.open();
        let reply = match operation {
            "reclaim" => site.reclaim(&hold),
            _ => site.request(operation, "a:1", &owned),
        };
        assert_eq!(reply, "granted", "{operation}");
        let reentry = site.hold("b:1", &owned);
        assert_eq!(reentry.token, hold.token, "{operation}");
        [hold, reentry].iter().for_each(|hold| site.release(hold));
    }
}

/// In a rolling upgrade, the first new client begins an epoch while such a holder waits for its callee.
pub fn owner_reenters_the_hold_of_a_client_without_epochs(mut site: Site) {
    let owned = format!("{EXCLUSIVE}owner");
    let hold = site.hold("old-0123456789ab4def:1", &owned);
    site.restart(site.snapshot());
    site.open();
    assert_eq!(site.hold("b:1", &owned).token, hold.token);
}

pub fn owner_reenters_after_the_clock_has_stepped_back(mut site: Site) {
    let owned = format!("{EXCLUSIVE}owner");
    site.restart(Keys::new());
    site.open();
    site.sleep(-60_000);
    let hold = site.hold("a:1", &owned);
    assert_eq!(site.hold("b:1", &owned).token, hold.token);
}
