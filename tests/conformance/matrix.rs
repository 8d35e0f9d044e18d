//! The conformance matrix: every case on every backend.
//!
//! To add a case, list it in `direct_cases!`, in `cache_cases!` if it is in the folder `cache`, or in
//! `proxied_cases!` if it puts a proxy in front of the servers. An unlisted case fails the dead-code
//! lint. If it needs an optional [`Feature`](crate::runner::Feature), write `case: Feature,` or
//! `case: One + Other,`.
//!
//! To add a backend, add a `backend!` line with the features that it lacks. A case that needs one
//! of those still runs there, and must be refused.
//!
//! Tests are named `matrix::<backend>::<module>::<case>`.

use support::service::Service;

use crate::runner::{Setup, backend, case_tests};

/// The direct cases that depend most on how a waiter learns of a handoff.
macro_rules! queue_cases {
    ($attribute:meta) => {
        case_tests! {
            #[$attribute]
            fair_lock: [
                waiters_acquire_in_fifo_order,
                fair_pool_admits_tasks_in_fifo_order: Semaphores,
                fair_readers_and_writers_keep_their_order: FairRwLocks,
            ],
            semaphore: [
                try_lock_finds_free_permits_beside_local_waiters: Semaphores,
                limits_concurrent_holders: Semaphores,
                weighted_acquire_is_not_starved: Semaphores,
                mismatched_permit_count_is_refused: Semaphores,
                permits_are_not_reentrant: Semaphores,
            ],
        }
    };
}

/// The direct cases in the folder `cache`.
macro_rules! cache_cases {
    ($attribute:meta) => {
        case_tests! {
            #[$attribute]
            bounds: [
                bound_rejects_only_earlier_loads: Caching,
            ],
            dead_readers: [
                lookups_go_on_while_a_write_waits_for_a_dead_reader: Caching,
                entries_outlast_a_pause_unless_they_are_written: Caching + PerLockLeases,
                crashed_reader_blocks_writers_for_one_lease: Caching + PerLockLeases,
            ],
            deadlocks: [
                writes_that_look_up_each_others_keys_end: Caching,
            ],
            entries: [
                escaped_reader_is_lost_before_a_writer_starts: Caching,
                write_invalidates_one_key: Caching,
                eviction_releases_the_read_lock: Caching,
                idle_expiry_releases_the_read_lock: Caching,
                idle_cache_gives_way_to_an_upgrade: Caching + RemoteReentry,
                live_reader_keeps_its_entries_beyond_one_lease: Caching + PerLockLeases,
            ],
            keys: [
                typed_and_untyped_handles_share_locks: Caching,
                tuple_keys_are_invalidated_separately: Caching,
            ],
            loads: [
                concurrent_callers_share_one_load: Caching,
                next_caller_replaces_a_failed_load: Caching,
            ],
            pages: [
                page_loads_only_its_missing_keys: Caching,
                page_shares_loads_with_single_lookups: Caching,
                page_holds_nothing_while_it_waits: Caching,
                clearing_reaches_every_cache_of_that_name: Caching,
                load_during_a_clearing_finishes_but_is_not_used_again: Caching,
            ],
            refresh: [
                old_hit_returns_at_once_and_reloads: Caching,
                write_during_a_refresh_waits_and_prevails: Caching,
            ],
            single: [
                value_is_never_stale: Caching,
                changed_misses_no_write: Caching,
                changed_compares_with_the_given_value: Caching,
            ],
            weights: [
                weight_limit_holds_after_each_lookup: Caching,
            ],
            writers: [
                live_load_answers_a_waiting_writer: Caching,
                parked_lookup_blocks_neither_lookups_nor_writers: Caching,
            ],
        }
    };
}

macro_rules! direct_cases {
    ($attribute:meta) => {
        queue_cases!($attribute);
        mod cache {
            use super::{RUNNER, case_tests};
            use crate::cache as cases;

            cache_cases!($attribute);
        }
        case_tests! {
            #[$attribute]
            lock: [
                held_lock_excludes_other_acquires,
                local_handoff_respects_lock_kind,
                critical_sections_never_overlap,
                dropped_guard_is_released_before_next_acquire,
                try_lock_for_respects_its_timeout,
                keep_free_retains_an_idle_lock: Caching,
            ],
            label: [
                holders_and_waiters_show_their_labels,
                label_is_any_text_of_limited_size,
                label_survives_a_downgrade: RemoteReentry,
                label_survives_a_detach: Transfer,
            ],
            cancellation: [
                cancelled_acquires_leak_nothing,
                next_local_waiter_inherits_queue_position,
                unpolled_acquire_does_not_block_others,
                cancelled_run_releases_the_lock,
            ],
            client: [
                ping_reports_health,
                config_is_deserialized,
                close_releases_locks_and_fails_waiters,
                invalid_input_is_refused,
                lazy_client_connects_in_the_background,
                provider_supplies_the_user_and_the_password,
            ],
            exit: [
                runtime_shutdown_releases_all_but_live_guards,
                runtime_shutdown_waits_for_blocking_work,
                exit_releases_cached_and_retained_locks: Caching,
                exit_releases_the_cache_of_a_task: Caching,
                locks_outlive_the_last_synchronous_client,
            ],
            lease: [
                lock_has_its_own_lease: PerLockLeases,
                watchdog_renews_leases,
                guard_reports_a_lost_lock,
                lost_guard_does_not_block_reacquiring,
                max_hold_releases_a_stuck_holder,
            ],
            blocked_workers: [
                one_blocked_worker_affects_no_other_task,
                blocked_runtime_keeps_locks_only_for_blocking_work,
                blocked_runtime_gets_one_full_lease_after_a_handoff,
                max_hold_ends_a_job_that_blocks_its_worker,
            ],
            keep_for: [
                kept_lock_is_held_until_it_expires: KeptHolds,
                keeping_a_read_does_not_affect_other_readers: KeptHolds,
                read_can_be_kept_while_a_writer_waits: KeptHolds + RemoteReentry,
                reentries_extend_one_kept_hold: KeptHolds + RemoteReentry,
            ],
            reentrancy: [
                owner_reenters_within_one_client,
                owner_below_a_caller_reenters_from_another_client,
                owner_in_another_client_continues_the_local_tokens,
                waiter_follows_its_owner_in_another_client: RemoteReentry,
                owners_do_not_crowd_out_other_tasks,
                nested_lock_all_keeps_outer_tokens_valid,
                downgrade_admits_readers_but_no_writer: RemoteReentry,
                only_the_owner_can_reenter: RemoteReentry + MixedKinds,
                write_downgrades_to_read_atomically,
            ],
            rw_lock: [
                allows_many_readers_or_one_writer,
                readers_do_not_starve_a_writer,
                readers_are_batched_between_writers,
            ],
            multi_lock: [
                lock_all_never_deadlocks,
                lock_all_backs_off_from_a_deadlock,
                lock_all_is_not_starved,
                lock_all_detects_a_name_lost_while_waiting,
                tokens_increase_across_lock_all,
                lock_any_acquires_a_free_name,
            ],
            mixed_locks: [
                mixed_lock_takes_all_or_none: Semaphores,
                mixed_locks_never_deadlock: Semaphores,
                mixed_lock_is_reentered_by_name,
                repeated_names_are_merged: Semaphores,
                incompatible_locks_are_refused,
            ],
            job_runners: [
                schedule_runs_each_time_once_through_a_failure: FencedValues,
                new_host_continues_a_failed_time: FencedValues,
                queue_runs_on_one_host_at_a_time,
            ],
            slots: [
                each_slot_runs_once_across_clients: FencedValues,
                failed_or_lost_run_is_retried: FencedValues,
                nested_slot_is_not_undone: FencedValues,
                unsuitable_lock_or_record_is_refused: FencedValues,
            ],
            admin: [
                inspect_lists_holders_and_waiters: Semaphores,
                inspect_reports_timestamps_and_owners,
                force_release_notifies_the_holder,
                force_release_notifies_a_holder_in_the_same_client,
            ],
            identity: [
                distinct_names_are_distinct_locks,
                distinct_owners_never_match,
                ticket_is_not_an_owner,
            ],
            scoped: [
                callees_reenter,
                siblings_exclude_each_other,
                only_callees_reenter,
                reads_nest_while_a_writer_waits,
                loss_has_a_reason_and_any_output,
                held_ends_with_the_work,
                blocking_work_outlives_its_caller,
                work_composes_with_keep_for: KeptHolds,
            ],
            close: [
                write_that_outlasts_close_is_not_revoked,
            ],
            to_completion: [
                cancelled_write_leaves_no_stale_value: Caching,
                work_of_any_guard_outlives_its_caller,
                work_of_a_leader_outlives_its_caller: FencedValues,
                work_of_a_downgraded_guard_outlives_its_caller: RemoteReentry,
                work_of_a_resumed_guard_outlives_its_caller: Transfer,
                lost_guard_starts_no_work,
                loss_is_reported_although_another_task_waits,
                contended_writes_are_exclusive_and_their_tokens_rise,
            ],
            election: [
                observers_follow_the_leader: FencedValues,
                campaign_spares_an_unrelated_value: FencedValues,
            ],
            detach: [
                handle_resumes_once_without_a_gap: Transfer,
                raised_token_does_not_prevent_a_detach: Transfer,
                reentered_lock_is_not_detached: Transfer,
                resumed_lock_belongs_to_its_owner: Transfer,
                resumed_lock_continues_the_local_tokens: Transfer,
                handle_outlives_its_client_until_it_expires: Transfer,
            ],
            permits: [
                is_locked_reflects_any_holder,
                available_permits_counts_weights: Semaphores,
                partial_release_admits_a_waiter: Semaphores + Transfer,
                semaphore_is_resized_while_in_use: Resize,
                resize_with_another_size_is_refused: Resize,
                paused_semaphore_keeps_its_waiters: Resize,
                unused_semaphore_can_be_paused: Resize,
                concurrent_resizes_all_finish: Resize,
            ],
            fenced: [
                stale_token_is_rejected: FencedValues,
                get_rejects_earlier_tokens_from_then_on: FencedValues,
                racing_holders_lose_no_update: FencedValues,
                deleted_value_still_rejects_stale_tokens: FencedDelete,
            ],
        }
    };
}

/// Sentinel and a cluster tell the client where the servers are, which leads it past the proxies.
/// Those topologies run only the direct cases, and `tests/redis/fail_fast.rs` kills their servers.
macro_rules! proxied_cases {
    ($attribute:meta) => {
        case_tests! {
            #[$attribute]
            fail_fast: [
                every_acquire_fails_at_once,
                waiters_fail_and_leave_the_queue,
                finished_work_leaves_its_release_to_the_background,
                hung_server_is_noticed_within_the_response_timeout,
                reentry_is_unaffected,
                second_permit_fails_at_once: Semaphores,
                client_that_starts_in_an_outage_fails_fast,
            ],
            outages: [
                fair_waiters_of_one_client_fail_together,
            ],
        }
    };
}

backend!(
    #[cfg(test)]
    memory,
    Setup::Memory
);
backend!(
    #[ignore = "needs Redis"]
    redis,
    Setup::Redis
);
backend!(#[ignore = "needs Redis"] sentinel, Setup::Sentinel, runs: [direct_cases]);
backend!(#[ignore = "needs Redis"] cluster, Setup::Cluster, runs: [direct_cases]);

backend!(#[ignore = "needs Redis"] redlock, Setup::Redlock, lacks: [
    FencedDelete,
    FencedValues,
    PerLockLeases,
    Resize,
    Semaphores,
    Transfer,
]);

#[cfg(feature = "postgres")]
backend!(
    #[ignore = "needs PostgreSQL"]
    postgres,
    Setup::Shared(Service::postgres)
);

#[cfg(feature = "postgres")]
backend!(#[ignore = "needs PostgreSQL"] pgbouncer, Setup::PgBouncer, runs: [queue_cases]);

#[cfg(feature = "mysql")]
backend!(
    #[ignore = "needs MariaDB"]
    mysql,
    Setup::Shared(Service::mysql)
);

#[cfg(feature = "etcd")]
backend!(#[ignore = "needs etcd"] etcd, Setup::Shared(Service::etcd), lacks: [
    FencedDelete,
    PerLockLeases,
    RemoteReentry,
    Resize,
    Transfer,
]);

/// Redisson's format lacks the same features in every topology.
macro_rules! redisson_backend {
    ($name:ident, $setup:expr $(, runs: $lists:tt)?) => {
        #[cfg(feature = "driver")]
        backend!(#[ignore = "needs Redis"] $name, $setup $(, runs: $lists)?, lacks: [
            Caching,
            FairRwLocks,
            FencedDelete,
            FencedValues,
            MixedKinds,
            Resize,
            Semaphores,
            Transfer,
        ]);
    };
}

redisson_backend!(redisson, Setup::Shared(Service::redisson));
redisson_backend!(redisson_cluster, Setup::RedissonCluster, runs: [direct_cases]);

#[cfg(feature = "zookeeper")]
backend!(#[ignore = "needs ZooKeeper"] zookeeper, Setup::Shared(Service::zookeeper), lacks: [
    FencedDelete,
    KeptHolds,
    PerLockLeases,
    RemoteReentry,
    Resize,
    Transfer,
]);
