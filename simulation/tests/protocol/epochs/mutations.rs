//! Breaks one line of a script at a time. The test of that rule has to fail.

use std::panic::{AssertUnwindSafe, catch_unwind};

use simulation::mutate;

use super::{Scripts, Site, pinning, reclaim, reentry, wait};

macro_rules! mutations {
    ($($name:ident: $script:ident, $original:literal => $replacement:literal, $rule:path;)*) => {$(
        #[test]
        fn $name() {
            let mut scripts = Scripts::default();
            scripts.$script = mutate(&scripts.$script, $original, $replacement);
            let site = Site::new(scripts);
            let panic = catch_unwind(AssertUnwindSafe(|| $rule(site))).expect_err("the rule missed the bug");
            let is_broken = panic.downcast_ref::<String>().is_some_and(|it| it.contains("script failed"));
            assert!(!is_broken, "the mutated script does not run");
        }
    )*};
}

mutations! {
    lone_acquire_misses_a_flush: lock, "(#epoch <= 20 or redis" => "(true or redis",
        reclaim::flush_stops_every_grant;
    fast_acquire_misses_a_flush: lock, "is_new = is_new and not is_closed(batch)" => "",
        reclaim::flush_stops_every_grant;
    general_acquire_misses_a_flush: lock, "(state.token == '0' or request.limit" => "(request.limit",
        reclaim::flush_stops_every_grant;
    semaphore_is_granted_beside_a_restored_hold: lock, " or request.limit ~= ALL_PERMITS) and is_closed" => ") and is_closed",
        reclaim::closed_epoch_grants_no_permit_beside_a_restored_one;
    reclaim_misses_a_second_flush: lock, "or 0) ~= began then" => "or began) ~= began then",
        reclaim::second_flush_stops_a_reclaim;
    reclaim_has_no_deadline: lock, "lock.now_us >= began + GATE * 1000" => "false",
        reclaim::holder_after_the_deadline_stays_out;
    reclaim_restores_an_ended_hold: lock, "and has_ended(request, token, stored, holds) then" => "and false then",
        reclaim::forced_holder_stays_out;
    reclaim_ignores_a_later_range: lock, "or has_younger_survivor or" => "or",
        reclaim::forced_reader_stays_out_after_a_writer;
    grant_joins_a_range_of_an_earlier_epoch: lock, "state.token < epoch:sub(4, 19)" => "false",
        reclaim::token_rises_beside_the_shared_holds_of_a_snapshot;
    fast_read_joins_a_range_of_an_earlier_epoch: lock, " or hash[2] < epoch:sub(4, 19)" => "",
        reclaim::token_rises_beside_the_shared_holds_of_a_snapshot;
    summarized_read_joins_a_range_of_an_earlier_epoch: lock, " or summary.token < epoch:sub(4, 19)" => "",
        reclaim::token_rises_beside_the_shared_holds_of_a_snapshot;
    reclaim_counts_no_permits: lock, "has_younger_survivor and not fits" => "false",
        reclaim::forced_permit_stays_out_of_a_full_semaphore;
    reclaim_counts_stale_permits: lock, "has_younger_survivor and not fits" => "not fits",
        reclaim::permits_are_restored_to_a_semaphore_full_of_stale_holds;
    reclaim_leaves_predecessors: lock, "follows_holds and holds or {}" => "{}",
        reclaim::holder_replaces_its_predecessors_in_a_snapshot;
    reclaim_leaves_a_downgraded_writer: lock, "token == stored + TOKENS_PER_GRANT - 1" => "false",
        reclaim::former_writer_cannot_reenter_beside_readers;
    reclaim_leaves_its_owners_write: lock, "owner_of(request) and request.permits == request.limit" => "owner_of(request)",
        reclaim::former_writer_cannot_reenter_beside_readers;
    reclaim_trusts_a_surviving_lender: lock, "not has_survived(hold) and client_with" => "client_with",
        reclaim::former_lender_cannot_reenter;
    reclaim_trusts_its_own_client: lock, " and client_with(hold) ~= client_with(request)" => "",
        reclaim::former_owner_in_the_holders_client_cannot_reenter;
    reclaim_leaves_no_sign_of_life: lock, "own.since = '0' .. own.since" => "",
        reclaim::lender_in_a_snapshot_survives_a_borrower_with_a_higher_token;
    owner_reenters_an_unconfirmed_hold: lock, "hold.since < epoch:sub(4, 16)" => "false",
        reentry::owner_waits_for_its_ended_hold;
    unconfirmed_hold_causes_a_deadlock: lock, " and (fits or not state.has_unconfirmed_hold)" => "",
        reentry::owner_waits_for_its_ended_hold;
    write_confirms_no_hold: lock, "hold.since = '0' .. hold.since" => "",
        reentry::owner_reenters_a_hold_that_its_client_has_confirmed;
    client_without_epochs_has_to_confirm: lock, " and not hold.ticket:find('4%x%x%x:')" => "",
        reentry::owner_reenters_the_hold_of_a_client_without_epochs;
    hold_is_unconfirmed_after_a_clock_step: lock, " and lock.now_us >= epoch:sub(4, 19) + 0" => "",
        reentry::owner_reenters_after_the_clock_has_stepped_back;
    reclaim_removes_the_lender_of_a_last_token: lock, "(is_outdated or hold.owner ~= '')" => "true",
        reclaim::lender_survives_a_loan_with_the_last_token_of_its_range;
    reclaim_leaves_the_summary: lock, "redis.call('HDEL', lock.key, SUMMARY_FIELD)\n      remove_pre" => "remove_pre",
        reclaim::reader_is_restored_among_summarized_readers;
    reclaim_takes_its_owner_for_a_rival: lock, "owner_of(hold) ~= owner_of(request) and hold.ticket" => "hold.ticket",
        reclaim::upgrade_is_restored_in_either_order;
    brief_wait_ignores_clients: epoch, " and have_all_recovered()" => "",
        wait::brief_wait_lasts_until_each_connected_client_has_recovered;
    brief_wait_counts_departed_clients: epoch, "(subscribers(channels[i]) or 0)" => "1",
        wait::client_that_has_left_makes_up_for_no_other;
    brief_wait_has_no_limit: epoch, "(age >= FULL_WAIT or wait" => "(wait == 'full' and age >= FULL_WAIT or wait",
        wait::silent_client_delays_a_brief_wait_until_a_full_one_would_end;
    returning_client_is_ignored: epoch, "earlier ~= '' and" => "false and",
        wait::returning_client_makes_a_brief_wait_full;
    hash_is_not_pinned: lock, "nil, first == 112" => "nil, false",
        pinning::hash_has_no_expiry_exactly_while_it_is_held;
    expiry_is_not_removed: lock, "if redis.call('PTTL', key) < 0 or" => "if true or",
        pinning::renewal_and_handoff_pin_the_hash_of_an_unpinned_holder;
    release_does_not_unpin: lock, "return length == 1 and" => "return false and",
        pinning::hash_has_no_expiry_exactly_while_it_is_held;
    sweep_expires_a_live_hold: sweep, " or expiry + 0 > now_ms" => "",
        pinning::sweep_expires_a_hash_once_its_holds_have_ended;
}
