-- Removal of expired holds and unresponsive waiters.

-- Returns the prefix that all tickets of the same client share.
CREATE OR REPLACE FUNCTION lockwright.client_prefix_v2(ticket text)
RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT split_part(ticket, ':', 1) || ':'
$$;

-- Returns when a waiter's client is presumed dead: half a lease after its last heartbeat, or up to
-- three quarters of a short one, so that a handoff is long enough to use without confirming it.
-- Clients rely on at least a third of the lease or `handoff_lease`, whichever is less.
CREATE OR REPLACE FUNCTION lockwright.waiter_deadline_v2(
    heartbeat timestamptz, lease interval, handoff_lease interval
) RETURNS timestamptz LANGUAGE sql STABLE AS $$
    SELECT heartbeat + greatest(lease / 2, least(lease * 0.75, handoff_lease))
$$;

-- Records a heartbeat for all of a client's waiters, because only the oldest one rechecks often.
-- Other recent rows are skipped, or a burst of requests would cause a quadratic number of writes.
-- Returns false if it changed no row, in which case the request is not queued.
CREATE OR REPLACE FUNCTION lockwright.record_heartbeat_v2(request lockwright.ticket)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    UPDATE lockwright.ticket SET since = clock_timestamp(),
        ends = CASE ticket WHEN request.ticket THEN clock_timestamp() + interval '1 minute' ELSE ends END
    WHERE lock = request.lock AND token IS NULL
        AND starts_with(ticket, lockwright.client_prefix_v2(request.ticket))
        AND (ticket = request.ticket OR since < clock_timestamp() - least(lease / 10, '250 ms'));
    RETURN FOUND;
END $$;

-- A version 1 client rechecks only every 1.5 s, and relies on a full handoff lease. Where its lease
-- is too short for that, this moves the heartbeats of its waiters into the future.
CREATE OR REPLACE FUNCTION lockwright.postdate_heartbeats_v2(
    name text, own_ticket text, handoff_lease interval
) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    UPDATE lockwright.ticket SET since = since + shortfall
    FROM (
        SELECT place AS waiter, clock_timestamp() + greatest('3 s', least(lease, handoff_lease))
            - lockwright.waiter_deadline_v2(since, lease, handoff_lease) AS shortfall
        FROM lockwright.ticket
        WHERE lock = name AND token IS NULL
            AND starts_with(ticket, lockwright.client_prefix_v2(own_ticket))
    ) waiters
    WHERE lock = name AND place = waiter
        AND shortfall > CASE ticket WHEN own_ticket THEN interval '0' ELSE '250 ms' END;
END $$;

-- Deletes a lock's expired rows and notifies their clients. A hold that a fenced transaction has
-- row-locked stays until that transaction ends.
CREATE OR REPLACE FUNCTION lockwright.remove_expired_v2(name text, handoff_lease interval)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    expired lockwright.ticket;
BEGIN
    FOR expired IN
        DELETE FROM lockwright.ticket WHERE place = ANY (ARRAY(
            SELECT place FROM lockwright.ticket
            WHERE lock = name AND (
                ends <= clock_timestamp()
                OR token IS NULL
                    AND lockwright.waiter_deadline_v2(since, lease, handoff_lease) <= clock_timestamp()
            )
            FOR UPDATE SKIP LOCKED
        )) RETURNING *
    LOOP
        CONTINUE WHEN expired.ends = '-infinity'; -- released, not expired
        -- A live client does not let a hold expire, so drop its waiters too. If it was only slow,
        -- the notification makes it queue again.
        IF expired.token IS NOT NULL THEN
            DELETE FROM lockwright.ticket
            WHERE lock = name AND token IS NULL
                AND starts_with(ticket, lockwright.client_prefix_v2(expired.ticket));
        END IF;
        PERFORM lockwright.tell_v1('gone', expired, NULL);
    END LOOP;
END $$;
