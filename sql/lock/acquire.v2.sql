-- The `acquire`, `try` and `enter` operations.

-- The fast path for a lock without holders or waiters.
CREATE OR REPLACE FUNCTION lockwright.acquire_uncontended_v2(request lockwright.ticket)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    new_token bigint := lockwright.next_token_v2();
BEGIN
    PERFORM lockwright.require_durable_commit_v2();
    INSERT INTO lockwright.ticket (lock, ticket, permits, total, owner, lease, token, ends)
    VALUES (request.lock, request.ticket, request.permits, request.total, request.owner,
        request.lease, new_token, clock_timestamp() + request.lease);
    RETURN concat_ws(' ', 'granted', new_token, 0);
END $$;

-- Appends the request to the queue, or extends its existing row. Returns the row's `place`.
CREATE OR REPLACE FUNCTION lockwright.enqueue_v2(request lockwright.ticket)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    own_place bigint;
BEGIN
    -- `greatest` keeps a delayed request with a shorter lease from shortening the hold.
    UPDATE lockwright.ticket
    SET ends = greatest(ends, clock_timestamp()
        + CASE WHEN token IS NULL THEN interval '1 minute' ELSE request.lease END)
    WHERE lock = request.lock AND ticket = request.ticket AND ends > '-infinity'
    RETURNING place INTO own_place;

    IF NOT FOUND THEN
        INSERT INTO lockwright.ticket (lock, ticket, permits, total, owner, lease)
        VALUES (request.lock, request.ticket, request.permits, request.total, request.owner,
            request.lease)
        RETURNING place INTO own_place;
    END IF;
    RETURN own_place;
END $$;

-- Returns the reply for a request that must not wait, or NULL if it may.
CREATE OR REPLACE FUNCTION lockwright.rejection_v2(request lockwright.ticket, may_queue boolean)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    all_permits CONSTANT int := 1000000000; -- the total of every lock that is not a semaphore
BEGIN
    RETURN (
        SELECT CASE
            WHEN bool_or(owner = request.owner) THEN 'deadlock'
            WHEN greatest(request.total, max(total)) < all_permits AND max(total) <> request.total
                THEN 'limit ' || max(total)
            WHEN request.permits > lockwright.size_v2(request)
                THEN 'size ' || lockwright.size_v2(request)
            WHEN NOT may_queue THEN 'busy'
        END
        FROM lockwright.ticket WHERE lock = request.lock AND token IS NOT NULL
    );
END $$;

-- Returns `queued <position>`. The head of the queue also notifies the holders of the contention.
CREATE OR REPLACE FUNCTION lockwright.confirm_queued_v2(waiter lockwright.ticket)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    waiters_ahead bigint;
BEGIN
    SELECT count(*) INTO waiters_ahead FROM lockwright.ticket
    WHERE lock = waiter.lock AND token IS NULL AND place < waiter.place;
    IF waiters_ahead = 0 THEN
        PERFORM lockwright.tell_v1('wanted', hold, NULL) FROM lockwright.ticket hold
        WHERE lock = waiter.lock AND token IS NOT NULL;
    END IF;
    RETURN 'queued ' || waiters_ahead;
END $$;

-- The fast path for a waiter's periodic request. Every operation admits all waiters that fit, so
-- the queue cannot move unless a row has expired. Returns NULL if the full rules have to run.
CREATE OR REPLACE FUNCTION lockwright.recheck_v2(request lockwright.ticket, handoff_lease interval)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    is_unchanged boolean;
BEGIN
    SELECT max(place) FILTER (WHERE token IS NULL AND ticket = request.ticket),
        count(token) > 0 AND bool_and(ends > clock_timestamp() AND CASE
            WHEN token IS NULL
                THEN lockwright.waiter_deadline_v2(since, lease, handoff_lease) > clock_timestamp()
            ELSE owner <> request.owner AND total = request.total -- see rejection_v2
        END)
    INTO request.place, is_unchanged
    FROM lockwright.ticket WHERE lock = request.lock;

    IF is_unchanged AND request.place IS NOT NULL AND request.permits <= lockwright.size_v2(request) THEN
        RETURN lockwright.confirm_queued_v2(request);
    END IF;
    RETURN NULL;
END $$;

-- Replies `granted`, `queued`, `busy`, `deadlock`, `limit` or `size`.
CREATE OR REPLACE FUNCTION lockwright.acquire_v2(
    request lockwright.ticket, handoff_lease interval, may_queue boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    own_place bigint;
    own_row lockwright.ticket;
    rejection text;
    reply text;
BEGIN
    IF NOT EXISTS (SELECT FROM lockwright.ticket WHERE lock = request.lock)
        AND request.permits <= lockwright.size_v2(request)
    THEN
        RETURN lockwright.acquire_uncontended_v2(request);
    END IF;

    PERFORM lockwright.allow_async_commit_v2();
    IF lockwright.record_heartbeat_v2(request) AND may_queue THEN
        reply := lockwright.recheck_v2(request, handoff_lease);
        IF reply IS NOT NULL THEN
            RETURN reply;
        END IF;
    END IF;
    PERFORM lockwright.remove_expired_v2(request.lock, handoff_lease);
    own_place := lockwright.enqueue_v2(request);
    PERFORM lockwright.admit_waiters_v2(request.lock, handoff_lease, own_place);

    SELECT * INTO own_row FROM lockwright.ticket WHERE place = own_place;
    IF own_row.token IS NOT NULL THEN
        RETURN lockwright.confirm_grant_v2(own_row);
    END IF;
    rejection := lockwright.rejection_v2(request, may_queue);
    IF rejection IS NOT NULL THEN
        DELETE FROM lockwright.ticket WHERE place = own_place;
        IF may_queue THEN -- it may have had waiters behind it
            PERFORM lockwright.admit_waiters_v2(request.lock, handoff_lease, caller_place => NULL);
        END IF;
        RETURN rejection;
    END IF;
    RETURN lockwright.confirm_queued_v2(own_row);
END $$;

-- Like `try`, but replies `busy` unless the owner already holds the lock.
CREATE OR REPLACE FUNCTION lockwright.reenter_v2(request lockwright.ticket, handoff_lease interval)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM lockwright.ticket
    WHERE lock = request.lock AND owner = request.owner
        AND token IS NOT NULL AND ends > clock_timestamp();
    IF NOT FOUND THEN
        RETURN 'busy';
    END IF;
    RETURN lockwright.acquire_v2(request, handoff_lease, may_queue => false);
END $$;
