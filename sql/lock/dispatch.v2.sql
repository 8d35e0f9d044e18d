-- Dispatch of one operation. sql/README.md describes the rows and the invariants.

-- Returns the key of the advisory lock that guards a lock's rows. Version 1 uses the same key.
CREATE OR REPLACE FUNCTION lockwright.mutex_key_v2(name text)
RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended('lockwright ' || name, 0)
$$;

-- Serializes all operations on one lock until the transaction ends.
CREATE OR REPLACE FUNCTION lockwright.serialize_v2(name text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- At a stricter level, the snapshot would predate the advisory lock and miss earlier grants.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'lockwright needs the isolation level "read committed", not "%" '
            '(set default_transaction_isolation for its role)',
            current_setting('transaction_isolation');
    END IF;
    PERFORM pg_advisory_xact_lock(lockwright.mutex_key_v2(name));
END $$;

-- Executes one operation. The operations and replies are those of docs/protocol.md.
--
-- The table is usually almost empty when it is analyzed. A cached sequential scan would then make
-- a burst of locks cost quadratic time. Unlike bitmap scans, index scans also prune dead entries.
CREATE OR REPLACE FUNCTION lockwright.lock_v2(
    operation text, name text, ticket text, permits int, total int, lease_ms int, owner text,
    handoff_lease_ms int
) RETURNS text LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    handoff_lease interval := handoff_lease_ms * interval '1 ms';
    request lockwright.ticket;
BEGIN
    request.lock := name;
    request.ticket := ticket;
    request.permits := permits;
    request.total := total;
    request.owner := owner;
    request.lease := lease_ms * interval '1 ms';

    PERFORM lockwright.serialize_v2(name);
    CASE operation
        WHEN 'acquire' THEN RETURN lockwright.acquire_v2(request, handoff_lease, may_queue => true);
        WHEN 'try' THEN RETURN lockwright.acquire_v2(request, handoff_lease, may_queue => false);
        WHEN 'enter' THEN RETURN lockwright.reenter_v2(request, handoff_lease);
        WHEN 'renew' THEN RETURN lockwright.renew_v2(request);
        WHEN 'keep' THEN RETURN lockwright.keep_v2(request);
        WHEN 'release' THEN RETURN lockwright.release_v2(request, handoff_lease);
        WHEN 'end' THEN RETURN lockwright.revoke_v2(request, handoff_lease);
        WHEN 'transfer' THEN RETURN lockwright.transfer_v2(request, handoff_lease);
        WHEN 'resize' THEN RETURN lockwright.resize_v2(request, handoff_lease);
        WHEN 'size' THEN RETURN 'size ' || lockwright.size_v2(request);
        ELSE RAISE 'unknown lock operation "%" (upgrade the lockwright schema)', operation;
    END CASE;
END $$;

-- Planning a statement costs more than running it. PostgreSQL 11 lacks this setting.
DO $$ BEGIN
    IF current_setting('plan_cache_mode', true) IS NOT NULL THEN
        ALTER FUNCTION lockwright.lock_v2 SET plan_cache_mode = force_generic_plan;
    END IF;
END $$;
