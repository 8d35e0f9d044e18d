-- The grant rules, as specified in docs/protocol.md. A token range has 64 tokens, and every lock
-- other than a semaphore has the limit 1000000000.
DELIMITER //

-- Grants a request if the rules allow it. Never queues.
CREATE PROCEDURE lockwright_acquire_v1(
    p_lock VARBINARY(600), p_ticket VARBINARY(160), p_owner MEDIUMBLOB, p_permits INT, p_limit INT,
    p_lease BIGINT, p_floor BIGINT, p_must_reenter BOOLEAN, p_now BIGINT, OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
acquire: BEGIN
    DECLARE v_held, v_owned, v_limit, v_size, v_waiters BIGINT;
    DECLARE v_is_retry, v_fits BOOLEAN;

    IF NOT p_must_reenter THEN
        CALL lockwright_acquire_free_v1(p_lock, p_ticket, p_owner, p_permits, p_limit, p_lease,
            GREATEST(p_now, p_floor), p_now, p_reply);
        IF p_reply <> 'busy' THEN LEAVE acquire; END IF;
    END IF;

    CALL lockwright_settle_v1(p_lock, p_now);
    SELECT held_permits, permit_limit, IF(resized_from = p_limit, resized_to, p_limit), waiter_count
        INTO v_held, v_limit, v_size, v_waiters
        FROM lockwright_locks WHERE lock_name = p_lock;
    SELECT COALESCE(SUM(permits), 0), COALESCE(MAX(ticket = p_ticket), FALSE)
        INTO v_owned, v_is_retry
        FROM lockwright_holds WHERE lock_name = p_lock AND (owner = p_owner OR ticket = p_ticket);
    SET v_fits = v_held + p_permits <= v_size AND (v_held = 0 OR v_limit = p_limit);

    IF p_must_reenter AND v_owned = 0 THEN
        SET p_reply = 'busy';
    -- A re-entering owner bypasses the queue, where it would wait for itself.
    ELSEIF v_is_retry OR IF(v_owned > 0, v_fits OR v_owned = v_held, v_fits AND v_waiters = 0) THEN
        CALL lockwright_grant_v1(p_lock, p_ticket, p_owner, p_permits, p_limit, p_now + p_lease,
            p_floor, p_now, p_reply);
    ELSEIF v_owned > 0 THEN
        SET p_reply = 'deadlock';
    ELSEIF v_held > 0 AND v_limit <> p_limit AND GREATEST(v_limit, p_limit) < 1000000000 THEN
        SET p_reply = CONCAT('limit ', v_limit);
    ELSEIF p_permits > v_size THEN
        SET p_reply = CONCAT('size ', v_size);
    ELSE
        SET p_reply = 'busy';
    END IF;
END//

-- The fast path: grants an idle lock with the token range that starts at p_token.
CREATE PROCEDURE lockwright_acquire_free_v1(
    p_lock VARBINARY(600), p_ticket VARBINARY(160), p_owner MEDIUMBLOB, p_permits INT, p_limit INT,
    p_lease BIGINT, p_token BIGINT, p_now BIGINT, OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    UPDATE lockwright_locks SET token = p_token, held_permits = p_permits, permit_limit = p_limit
        WHERE lock_name = p_lock AND idle_token + 64 <= p_token;
    IF ROW_COUNT() = 0 THEN
        SET p_reply = 'busy';
    ELSE
        INSERT INTO lockwright_holds
            (lock_name, ticket, owner, permits, permit_limit, acquired_at, expires_at, is_contended)
            VALUES (p_lock, p_ticket, p_owner, p_permits, p_limit, p_now, p_now + p_lease, FALSE);
        SET p_reply = CONCAT('granted ', p_token + IF(p_permits = p_limit, 0, 63), ' 0');
    END IF;
END//

-- Creates a hold, or extends it if the request is a retry or confirms a handoff.
CREATE PROCEDURE lockwright_grant_v1(
    p_lock VARBINARY(600), p_ticket VARBINARY(160), p_owner MEDIUMBLOB, p_permits INT, p_limit INT,
    p_expires_at BIGINT, p_floor BIGINT, p_now BIGINT, OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_token, v_held, v_waiters, v_dequeued BIGINT;
    DECLARE v_is_exclusive BOOLEAN DEFAULT p_permits = p_limit;

    DELETE FROM lockwright_waiters WHERE lock_name = p_lock AND ticket = p_ticket;
    SET v_dequeued = ROW_COUNT();
    SELECT token, held_permits, waiter_count - v_dequeued INTO v_token, v_held, v_waiters
        FROM lockwright_locks WHERE lock_name = p_lock;
    -- The first holder, or an upgrade, starts a new token range.
    IF v_held = 0 OR (v_is_exclusive AND v_held < p_limit) THEN
        SET v_token = GREATEST(v_token + 64, p_now, p_floor);
    END IF;

    -- The row always changes, so the reply waits for a durable commit even after a retry.
    UPDATE lockwright_holds SET expires_at = GREATEST(expires_at + 1, p_expires_at)
        WHERE lock_name = p_lock AND ticket = p_ticket;
    IF ROW_COUNT() = 0 THEN
        INSERT INTO lockwright_holds
            (lock_name, ticket, owner, permits, permit_limit, acquired_at, expires_at, is_contended)
            VALUES (p_lock, p_ticket, p_owner, p_permits, p_limit, p_now, p_expires_at, v_waiters > 0);
        UPDATE lockwright_locks
            SET token = v_token, held_permits = v_held + p_permits, waiter_count = v_waiters,
                permit_limit = IF(v_held = 0, p_limit, permit_limit)
            WHERE lock_name = p_lock;
    END IF;

    -- Shared holders get the last token of the range, unless they re-enter an exclusive hold.
    IF NOT v_is_exclusive AND v_held >= p_limit THEN
        SELECT MAX(permits = permit_limit) INTO v_is_exclusive
            FROM lockwright_holds WHERE lock_name = p_lock;
    END IF;
    SET p_reply = CONCAT('granted ', v_token + IF(v_is_exclusive, 0, 63), ' ', v_waiters > 0);
END//
