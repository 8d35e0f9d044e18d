-- The entry point of current clients: several operations in one transaction.

-- Starts over in a READ COMMITTED transaction. Changing the session's default instead would affect
-- other applications behind a transaction pooler.
CREATE OR REPLACE PROCEDURE lockwright.restart_read_committed_v2()
LANGUAGE plpgsql AS $$
BEGIN
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
END $$;

-- `calls` holds the eight arguments of `lock_v2` for each operation. Returns the replies in order.
CREATE OR REPLACE PROCEDURE lockwright.batch_v2(calls text[], INOUT replies text[])
LANGUAGE plpgsql AS $$
DECLARE
    width CONSTANT int := 8;
    name text;
    args text[];
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        CALL lockwright.restart_read_committed_v2();
    END IF;
    -- Lock the names in sorted order first, so that two batches cannot deadlock.
    IF cardinality(calls) > width THEN
        FOR name IN
            SELECT DISTINCT value COLLATE "C" FROM unnest(calls) WITH ORDINALITY arg (value, number)
            WHERE number % width = 2 ORDER BY 1
        LOOP
            PERFORM lockwright.serialize_v2(name);
        END LOOP;
    END IF;

    FOR start IN 1 .. cardinality(calls) BY width LOOP
        args := calls[start : start + width - 1];
        replies := array_append(replies, lockwright.lock_v2(
            args[1], args[2], args[3], args[4]::int, args[5]::int, args[6]::int, args[7], args[8]::int));
    END LOOP;
END $$;
