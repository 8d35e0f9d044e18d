-- Activates version 2. Run it after lock/*.v2.sql, in the same transaction. It alters no table, so
-- it waits neither for clients nor for fenced transactions.

SELECT lockwright.require_durable_commit_v2();

-- Version 1 clients follow the new rules too, because their requests grant locks to other clients.
CREATE OR REPLACE FUNCTION lockwright.lock_v1(
    operation text, name text, my_ticket text, my_permits int, my_total int, my_lease int,
    my_owner text, claim int
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    reply text := lockwright.lock_v2(
        operation, name, my_ticket, my_permits, my_total, my_lease, my_owner, claim);
BEGIN
    IF starts_with(reply, 'queued') THEN
        PERFORM lockwright.postdate_heartbeats_v2(name, my_ticket, claim * interval '1 ms');
    END IF;
    RETURN reply;
END $$;

-- Give the new functions the owner and grantees of lock_v1, whatever the default privileges are.
DO $$
DECLARE
    original record;
    added regprocedure;
    role_name text;
BEGIN
    SELECT pronamespace, proowner, coalesce(proacl, acldefault('f', proowner)) AS acl
    INTO original FROM pg_proc WHERE oid = 'lockwright.lock_v1'::regproc;

    FOR added IN
        SELECT oid FROM pg_proc
        WHERE pronamespace = original.pronamespace AND proname ~ '_v2$'
            -- Only functions that this transaction wrote, as it did lock_v1.
            AND xmin = (SELECT xmin FROM pg_proc WHERE oid = 'lockwright.lock_v1'::regproc)
    LOOP
        EXECUTE format('ALTER ROUTINE %s OWNER TO %s', added, original.proowner::regrole);
        EXECUTE format('REVOKE ALL ON ROUTINE %s FROM PUBLIC', added);
        FOR role_name IN
            SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM aclexplode(original.acl)
        LOOP
            EXECUTE format('GRANT EXECUTE ON ROUTINE %s TO %s', added, role_name);
        END LOOP;
    END LOOP;
END $$;

-- `GRANT ... ON ALL FUNCTIONS`, which is enough for version 1, omits procedures. These run with the
-- caller's privileges and depend on the functions, so making them public gives no further access.
GRANT EXECUTE ON PROCEDURE
    lockwright.batch_v2, lockwright.sweep_v2, lockwright.restart_read_committed_v2 TO PUBLIC;

-- Version 1 recorded no heartbeats. Without one, current waiters would lose their positions.
-- The margin covers what `postdate_heartbeats_v2` would add.
UPDATE lockwright.ticket SET since = clock_timestamp() + interval '3 s'
WHERE place IN (SELECT place FROM lockwright.ticket WHERE token IS NULL FOR UPDATE SKIP LOCKED);
