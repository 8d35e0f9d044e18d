//! Which keys have an expiry, and so can be evicted, while clients pin.

use super::{EPOCH_KEY, EXCLUSIVE, PERMIT, Question, READ, Site, tests};
use crate::LOCK_KEY;

tests! {
    hash_has_no_expiry_exactly_while_it_is_held,
    renewal_and_handoff_pin_the_hash_of_an_unpinned_holder,
    sweep_expires_a_hash_once_its_holds_have_ended,
    sweep_expires_the_hash_that_many_readers_have_left,
    sweep_ends_an_overdue_pin_of_an_epoch,
    sweep_leaves_other_data_alone,
    clients_take_turns_to_sweep,
}

const PINS: &str = "p- 0000000000000000 ";

impl Site {
    fn is_pinned(&self, key: &str) -> bool {
        self.server.db.keys[key].expires_at_ms.is_none()
    }

    fn sweep(&mut self, key: &str, argv: &[&str]) -> String {
        self.server.eval(&self.scripts.sweep, &[key], argv).unwrap().join(" ")
    }

    /// Returns whether the key stays pinned.
    fn survives_sweep(&mut self, key: &str) -> bool {
        self.sweep(key, &["expire"]);
        self.is_pinned(key)
    }
}

pub fn hash_has_no_expiry_exactly_while_it_is_held(mut site: Site) {
    site.argument = PINS.to_owned();
    for terms in [EXCLUSIVE, READ, PERMIT] {
        for release in ["free", "release", "end"] {
            assert_eq!(site.request("acquire", "a:1", terms), "granted");
            assert!(site.is_pinned(LOCK_KEY), "{terms}");
            assert_eq!(site.request(release, "a:1", terms), "done");
            assert!(!site.is_pinned(LOCK_KEY), "{release} {terms}");
        }
    }
    for ticket in ["a:1", "b:1"] {
        site.request("acquire", ticket, READ);
    }
    site.request("free", "a:1", READ);
    assert!(site.is_pinned(LOCK_KEY));
}

pub fn renewal_and_handoff_pin_the_hash_of_an_unpinned_holder(mut site: Site) {
    site.server.db.subscriptions.insert("wake:b".to_owned());
    for operation in ["renew", "release"] {
        site.server.db.keys.clear();
        site.argument.clear();
        for ticket in ["a:1", "b:1"] {
            site.request("acquire", ticket, EXCLUSIVE);
        }
        assert!(!site.is_pinned(LOCK_KEY));
        site.argument = PINS.to_owned();
        site.request(operation, "a:1", EXCLUSIVE);
        assert!(site.is_pinned(LOCK_KEY), "{operation}");
    }
}

/// One holder has crashed, and the other has kept its lock.
pub fn sweep_expires_a_hash_once_its_holds_have_ended(mut site: Site) {
    site.argument = PINS.to_owned();
    for ticket in ["a:1", "b:1"] {
        site.request("acquire", ticket, PERMIT);
    }
    assert_eq!(site.request("keep", "b:1", "1 2 90000 "), "granted");
    site.sleep(89_000);
    assert!(site.survives_sweep(LOCK_KEY));
    site.sleep(1000);
    assert!(!site.survives_sweep(LOCK_KEY));
}

pub fn sweep_expires_the_hash_that_many_readers_have_left(mut site: Site) {
    site.argument = PINS.to_owned();
    let tickets = Vec::from_iter((1..=12).map(|number| format!("a:{number}")));
    for ticket in &tickets {
        site.request("acquire", ticket, READ);
    }
    for ticket in &tickets {
        assert!(site.survives_sweep(LOCK_KEY));
        site.request("free", ticket, READ);
    }
    assert!(!site.survives_sweep(LOCK_KEY));
}

pub fn sweep_ends_an_overdue_pin_of_an_epoch(mut site: Site) {
    site.ask(Question {
        begin: "brief",
        pin: "pin",
        ..Question::default()
    });
    assert!(site.survives_sweep(EPOCH_KEY));
    site.sleep(600_000);
    assert!(!site.survives_sweep(EPOCH_KEY));
}

pub fn sweep_leaves_other_data_alone(mut site: Site) {
    let token = "1800000000000000";
    for fields in [
        &[("token", "7")][..],
        &[("token", token), ("value", "x")],
        &[("name", "x")],
    ] {
        let fields = fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        site.server.db.keys.entry(LOCK_KEY.to_owned()).or_default().fields = fields.collect();
        assert!(site.survives_sweep(LOCK_KEY));
    }
}

pub fn clients_take_turns_to_sweep(mut site: Site) {
    site.begin("brief");
    assert_eq!(site.sweep(EPOCH_KEY, &["turn", "1000"]), "scan 0");
    assert_eq!(site.sweep(EPOCH_KEY, &["turn", "1000"]), "wait 1000");
    site.sweep(EPOCH_KEY, &["save", "200", "42"]);
    site.sleep(200);
    assert_eq!(site.sweep(EPOCH_KEY, &["turn", "1000"]), "scan 42");
}
