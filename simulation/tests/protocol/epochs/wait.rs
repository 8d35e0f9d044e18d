//! When the epoch script opens an epoch.

use super::{CHANNEL, EPOCH_KEY, Question, Site, Status, tests};

tests! {
    full_wait_ends_by_the_clock,
    brief_wait_lasts_until_each_connected_client_has_recovered,
    brief_wait_without_clients_ends_by_the_clock,
    silent_client_delays_a_brief_wait_until_a_full_one_would_end,
    client_that_has_left_makes_up_for_no_other,
    returning_client_makes_a_brief_wait_full,
    replacement_is_begun_once,
    young_epoch_of_a_snapshot_is_replaced,
    key_has_an_expiry_unless_it_is_pinned,
}

impl Site {
    fn state(&mut self) -> String {
        self.begin("").state
    }

    fn report_recovery(&mut self, client: &str, epoch: &Status) -> String {
        self.ask(Question {
            client,
            recovered: &epoch.began,
            ..Question::default()
        })
        .state
    }

    fn has_announced(&self) -> bool {
        let messages = &self.server.db.published;
        messages.iter().any(|it| it.channel == CHANNEL && it.payload == EPOCH_KEY)
    }
}

pub fn full_wait_ends_by_the_clock(mut site: Site) {
    assert_eq!(site.state(), "missing");
    let epoch = site.begin("full");
    assert!(site.has_announced());
    site.sleep(3999);
    assert_eq!(site.report_recovery("a", &epoch), "closed");
    site.sleep(1);
    let late = site.begin("full");
    assert_eq!((&*late.state, late.began), ("settled", epoch.began));
    assert_eq!(site.state(), "open");
}

pub fn brief_wait_lasts_until_each_connected_client_has_recovered(mut site: Site) {
    site.connect(&["a", "b"]);
    let epoch = site.begin("brief");
    assert_eq!(site.report_recovery("a", &epoch), "closed");
    site.sleep(2000);
    assert_eq!(site.report_recovery("a", &epoch), "closed");
    let recovered = "1700000000000000";
    let of_another_epoch = Question {
        client: "b",
        recovered,
        ..Question::default()
    };
    assert_eq!(site.ask(of_another_epoch).state, "closed");
    assert_eq!(site.report_recovery("b", &epoch), "open");
}

pub fn brief_wait_without_clients_ends_by_the_clock(mut site: Site) {
    site.begin("brief");
    site.sleep(239);
    assert_eq!(site.state(), "closed");
    site.sleep(1);
    assert_eq!(site.state(), "open");
}

pub fn silent_client_delays_a_brief_wait_until_a_full_one_would_end(mut site: Site) {
    site.connect(&["a"]);
    site.begin("brief");
    site.sleep(3999);
    assert_eq!(site.state(), "closed");
    site.sleep(1);
    assert_eq!(site.state(), "settled");
}

pub fn client_that_has_left_makes_up_for_no_other(mut site: Site) {
    site.connect(&["a", "b"]);
    let epoch = site.begin("brief");
    site.report_recovery("a", &epoch);
    site.connect(&["b"]);
    site.sleep(1000);
    assert_eq!(site.state(), "closed");
}

/// Even one that has already ended.
pub fn returning_client_makes_a_brief_wait_full(mut site: Site) {
    let epoch = site.begin("brief");
    site.sleep(1000);
    let returning = |earlier| Question {
        earlier,
        ..Question::default()
    };
    assert_eq!(site.ask(returning(&epoch.began)).state, "open");
    let status = site.ask(returning("1700000000000000"));
    assert!(site.has_announced());
    assert_eq!([status.state, status.wait], ["closed", "full"]);
    site.sleep(2999);
    assert_eq!(site.state(), "closed");
    site.sleep(1);
    assert_eq!(site.ask(returning("1700000000000000")).state, "settled");
}

pub fn replacement_is_begun_once(mut site: Site) {
    let old = site.begin("full");
    site.sleep(60_000);
    let new = site.begin("anew");
    assert!(new.state == "closed" && new.began != old.began, "{new:?}");
    site.sleep(100);
    assert_eq!(site.begin("anew").began, new.began);
}

pub fn young_epoch_of_a_snapshot_is_replaced(mut site: Site) {
    let brief = site.begin("brief");
    site.sleep(300);
    let full = site.begin("anew");
    assert_ne!(full.began, brief.began);
    site.sleep(300);
    let returning = Question {
        begin: "anew",
        earlier: &full.began,
        ..Question::default()
    };
    assert_ne!(site.ask(returning).began, full.began);
}

pub fn key_has_an_expiry_unless_it_is_pinned(mut site: Site) {
    site.begin("brief");
    assert!(site.server.db.all_keys_expire());
    site.server.db.keys.clear();
    site.ask(Question {
        begin: "brief",
        pin: "pin",
        ..Question::default()
    });
    site.sleep(599_000);
    site.state();
    assert!(!site.server.db.all_keys_expire());
    site.sleep(1000);
    site.state();
    assert!(site.server.db.all_keys_expire());
}
