-- Listing holders and waiters.

-- Returns whether a fenced transaction has locked this row. The only way to find out is to try.
CREATE OR REPLACE FUNCTION lockwright.is_fenced_v2(hold lockwright.ticket)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    is_fenced boolean;
BEGIN
    -- Keeps a concurrent request from mistaking this probe for a fenced transaction.
    PERFORM pg_advisory_xact_lock(lockwright.mutex_key_v2(hold.lock));
    PERFORM FROM lockwright.ticket WHERE place = hold.place FOR UPDATE SKIP LOCKED;
    is_fenced := NOT FOUND AND EXISTS (SELECT FROM lockwright.ticket WHERE place = hold.place);
    -- Rolling back this block releases both locks.
    RAISE SQLSTATE 'LW000';
EXCEPTION WHEN SQLSTATE 'LW000' THEN
    RETURN is_fenced;
END $$;

-- Like `inspect_v1`, but includes holds that have ended and still block the lock because a fenced
-- transaction is open. Their remaining lease is 0.
CREATE OR REPLACE FUNCTION lockwright.inspect_v2(pattern text)
RETURNS SETOF text LANGUAGE sql AS $$
    SELECT lockwright.allow_async_commit_v2();

    WITH matching AS (
        -- An exact name can use the index.
        SELECT *, candidate, xmax AS locker FROM lockwright.ticket candidate
        WHERE strpos(pattern, '*') = 0 AND lock = pattern
        UNION ALL
        SELECT *, candidate, xmax FROM lockwright.ticket candidate
        WHERE strpos(pattern, '*') > 0
            AND lock LIKE replace(regexp_replace(pattern, '([\\%_])', '\\\1', 'g'), '*', '%')
    ), active AS (
        SELECT * FROM matching WHERE CASE
            WHEN ends > clock_timestamp() THEN true
            WHEN token IS NULL OR locker = 0 THEN false -- a row lock always sets xmax
            ELSE lockwright.is_fenced_v2(candidate)
        END
    )
    SELECT line FROM (
        SELECT DISTINCT lock, 0, 0, 'lock ' || lock FROM active
        UNION ALL
        SELECT lock, 1, place, concat_ws(' ', 'holds', ticket, permits, total,
            floor(extract(epoch FROM since) * 1000),
            greatest(0, ceil(extract(epoch FROM greatest(ends, since) - clock_timestamp()) * 1000)),
            owner)
        FROM active WHERE token IS NOT NULL
        UNION ALL
        SELECT lock, 2, place, concat_ws(' ', 'waits', ticket, permits, total, owner)
        FROM active WHERE token IS NULL
    ) lines (lock, part, place, line) ORDER BY lock, part, place
$$;
