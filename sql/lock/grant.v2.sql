-- Turning waiters into holders.

-- Returns `granted <token> <contended>`, and makes the commit that backs this reply durable.
CREATE OR REPLACE FUNCTION lockwright.confirm_grant_v2(hold lockwright.ticket)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM lockwright.require_durable_commit_v2();
    RETURN concat_ws(' ', 'granted', hold.token, lockwright.is_wanted_v1(hold.lock));
END $$;

-- Returns whether the request's permits fit, or all holds belong to its owner.
CREATE OR REPLACE FUNCTION lockwright.admits_v2(request lockwright.ticket)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT coalesce(bool_and(owner = request.owner), false)
            OR coalesce(sum(permits), 0) + request.permits <= lockwright.size_v2(request)
                AND coalesce(bool_and(total = request.total), true)
        FROM lockwright.ticket WHERE lock = request.lock AND token IS NOT NULL
    );
END $$;

-- Grants the lock to a waiter and returns the updated row.
CREATE OR REPLACE FUNCTION lockwright.grant_v2(waiter lockwright.ticket, duration interval)
RETURNS lockwright.ticket LANGUAGE plpgsql AS $$
DECLARE
    hold lockwright.ticket;
    reentered_token bigint;
BEGIN
    PERFORM lockwright.require_durable_commit_v2();
    -- An owner that re-enters its exclusive hold keeps that hold's token.
    SELECT max(token) INTO reentered_token FROM lockwright.ticket
    WHERE lock = waiter.lock AND owner = waiter.owner AND permits = total;

    UPDATE lockwright.ticket
    SET token = coalesce(reentered_token, lockwright.next_token_v2()),
        since = clock_timestamp(),
        ends = clock_timestamp() + duration
    WHERE place = waiter.place RETURNING * INTO hold;
    RETURN hold;
END $$;

-- Grants a short lease to a waiter that may have died, and notifies it. The lease ends by the
-- waiter's deadline, so the delays caused by several dead waiters do not add up past it.
CREATE OR REPLACE FUNCTION lockwright.hand_off_v2(waiter lockwright.ticket, handoff_lease interval)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    deadline timestamptz := lockwright.waiter_deadline_v2(waiter.since, waiter.lease, handoff_lease);
    duration interval := least(waiter.lease, handoff_lease, deadline - clock_timestamp());
    duration_ms bigint := greatest(0, floor(extract(epoch FROM duration) * 1000));
    hold lockwright.ticket := lockwright.grant_v2(waiter, duration);
BEGIN
    -- The plus sign marks the grant as durable. Version 1 clients parse it as part of the number.
    PERFORM lockwright.tell_v1('granted', hold,
        concat_ws(' ', '+' || hold.token, duration_ms, lockwright.is_wanted_v1(hold.lock)));
END $$;

-- Grants the lock to the head of the queue for as long as permits allow. A waiter whose owner
-- already holds the lock bypasses the queue, or it would wait for itself. The row at
-- `caller_place`, if any, gets its full lease and no notification.
CREATE OR REPLACE FUNCTION lockwright.admit_waiters_v2(
    name text, handoff_lease interval, caller_place bigint
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    waiter lockwright.ticket;
BEGIN
    LOOP
        -- `+ 0` keeps the planner from walking the primary key through the rows of all locks.
        SELECT * INTO waiter FROM lockwright.ticket candidate
        WHERE lock = name AND token IS NULL
            AND (
                place = (SELECT min(place + 0) FROM lockwright.ticket WHERE lock = name AND token IS NULL)
                OR owner IN (SELECT owner FROM lockwright.ticket WHERE lock = name AND token IS NOT NULL)
            )
            AND lockwright.admits_v2(candidate)
        ORDER BY place + 0 LIMIT 1;
        EXIT WHEN NOT FOUND;

        IF waiter.place = caller_place THEN
            PERFORM lockwright.grant_v2(waiter, waiter.lease);
        ELSE
            PERFORM lockwright.hand_off_v2(waiter, handoff_lease);
        END IF;
    END LOOP;
END $$;
