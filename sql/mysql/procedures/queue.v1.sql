-- Joining the queue, and handoffs.
DELIMITER //

-- Appends a waiter. For a ticket that is already queued, only reads its position.
CREATE PROCEDURE lockwright_enqueue_v1(
    p_lock VARBINARY(600), p_ticket VARBINARY(160), p_owner MEDIUMBLOB, p_permits INT, p_limit INT,
    p_handoff_lease BIGINT, p_waiter_timeout BIGINT, p_now BIGINT, OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_client VARBINARY(160) DEFAULT SUBSTRING_INDEX(p_ticket, ':', 1);
    DECLARE v_order, v_position BIGINT;

    SELECT MAX(queue_order) INTO v_order
        FROM lockwright_waiters FORCE INDEX (PRIMARY) WHERE lock_name = p_lock AND ticket = p_ticket;
    IF v_order IS NOT NULL THEN
        SELECT COUNT(*) INTO v_position FROM lockwright_waiters FORCE INDEX (by_order)
            WHERE lock_name = p_lock AND queue_order < v_order;
    ELSE
        SELECT waiter_count INTO v_position FROM lockwright_locks WHERE lock_name = p_lock;
        SELECT MAX(queue_order) INTO v_order FROM lockwright_waiters WHERE lock_name = p_lock;
        INSERT INTO lockwright_waiters
            (lock_name, ticket, client_id, queue_order, owner, permits, permit_limit, handoff_lease)
            VALUES (p_lock, p_ticket, v_client, COALESCE(v_order + 1, p_now), p_owner, p_permits,
                p_limit, p_handoff_lease);
        UPDATE lockwright_locks SET waiter_count = waiter_count + 1 WHERE lock_name = p_lock;
        CALL lockwright_heartbeat_v1(v_client, p_now + p_waiter_timeout);
        IF v_position = 0 THEN
            UPDATE lockwright_holds FORCE INDEX (PRIMARY) SET is_contended = TRUE
                WHERE lock_name = p_lock;
            INSERT INTO lockwright_events (client_id, kind, lock_name, ticket, created_at)
                SELECT SUBSTRING_INDEX(ticket, ':', 1), 'wanted', lock_name, ticket, p_now
                FROM lockwright_holds WHERE lock_name = p_lock;
        END IF;
    END IF;
    SET p_reply = CONCAT('queued ', v_position);
END//

-- Hands the lock off in FIFO order while the head of the queue fits.
--
-- The waiter confirms a handoff by repeating its request. Until then, the hold does not outlast
-- the client's heartbeat, so the delays that several dead waiters cause do not add up.
CREATE PROCEDURE lockwright_promote_v1(p_lock VARBINARY(600), p_now BIGINT)
SQL SECURITY INVOKER COMMENT 'lockwright v1'
promote: BEGIN
    -- Keeps transactions short. Each confirmation resumes the promotion.
    DECLARE v_budget INT DEFAULT 8;
    DECLARE v_ticket, v_client, v_reply VARBINARY(160);
    DECLARE v_owner MEDIUMBLOB;
    DECLARE v_permits, v_limit, v_lease, v_alive_until BIGINT;
    DECLARE v_fits BOOLEAN;
    DECLARE CONTINUE HANDLER FOR NOT FOUND SET v_ticket = NULL;

    WHILE v_budget > 0 DO
        SELECT ticket, client_id, owner, permits, permit_limit, handoff_lease
            INTO v_ticket, v_client, v_owner, v_permits, v_limit, v_lease
            FROM lockwright_waiters FORCE INDEX (by_order)
            WHERE lock_name = p_lock ORDER BY queue_order LIMIT 1;
        IF v_ticket IS NULL THEN
            UPDATE lockwright_locks SET waiter_count = 0 WHERE lock_name = p_lock;
            LEAVE promote;
        END IF;

        SELECT COALESCE(MAX(expires_at), 0) INTO v_alive_until
            FROM lockwright_clients WHERE client_id = v_client;
        IF v_alive_until <= p_now THEN
            CALL lockwright_evict_v1(p_lock, v_client, p_now);
        ELSE
            SELECT held_permits + v_permits <= IF(resized_from = v_limit, resized_to, v_limit)
                    AND (held_permits = 0 OR permit_limit = v_limit)
                INTO v_fits FROM lockwright_locks WHERE lock_name = p_lock;
            IF NOT v_fits AND v_owner <> v_ticket THEN
                SELECT COALESCE(MIN(owner = v_owner), FALSE) INTO v_fits
                    FROM lockwright_holds WHERE lock_name = p_lock;
            END IF;
            IF NOT v_fits THEN LEAVE promote; END IF;

            CALL lockwright_grant_v1(p_lock, v_ticket, v_owner, v_permits, v_limit,
                LEAST(v_alive_until, p_now + v_lease), 0, p_now, v_reply);
            CALL lockwright_notify_v1('recheck', p_lock, v_ticket, p_now);
            SET v_budget = v_budget - 1;
        END IF;
    END WHILE;
END//

CREATE PROCEDURE lockwright_heartbeat_v1(p_client VARBINARY(160), p_expires_at BIGINT)
SQL SECURITY INVOKER COMMENT 'lockwright v1'
    INSERT INTO lockwright_clients (client_id, expires_at) VALUES (p_client, p_expires_at)
        ON DUPLICATE KEY UPDATE expires_at = p_expires_at//
