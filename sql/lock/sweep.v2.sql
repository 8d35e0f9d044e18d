-- Removal of expired rows under names that are never requested again.

-- Performs one bounded step over the rows after `after_place`. Returns where the next step starts,
-- or NULL at the end of the table. It never waits for a lock that is in use.
CREATE OR REPLACE PROCEDURE lockwright.sweep_v2(INOUT after_place text)
LANGUAGE plpgsql AS $$
DECLARE
    rows_left int := 10000;
    locks_left int := 48; -- below the default of max_locks_per_transaction
    start bigint := after_place;
    candidate record;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        CALL lockwright.restart_read_committed_v2();
    END IF;
    PERFORM lockwright.allow_async_commit_v2();
    after_place := NULL;

    FOR candidate IN
        SELECT place, lock, ends FROM lockwright.ticket
        WHERE place > start ORDER BY place LIMIT rows_left
    LOOP
        rows_left := rows_left - 1;
        IF candidate.ends <= clock_timestamp() THEN
            locks_left := locks_left - 1;
            IF pg_try_advisory_xact_lock(lockwright.mutex_key_v2(candidate.lock)) THEN
                -- A lock with a live waiter is left to that waiter's next request.
                DELETE FROM lockwright.ticket WHERE place = ANY (ARRAY(
                    SELECT place FROM lockwright.ticket
                    WHERE lock = candidate.lock AND ends <= clock_timestamp() AND NOT EXISTS (
                        SELECT FROM lockwright.ticket
                        WHERE lock = candidate.lock AND token IS NULL AND ends > clock_timestamp())
                    FOR UPDATE SKIP LOCKED));
            END IF;
        END IF;
        IF rows_left = 0 OR locks_left = 0 THEN
            after_place := candidate.place;
            RETURN;
        END IF;
    END LOOP;
END $$;
