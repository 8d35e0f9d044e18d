-- Operations on existing holds, and resizing.
DELIMITER //

CREATE PROCEDURE lockwright_renew_v1(
    p_lock VARBINARY(600), p_ticket VARBINARY(160), p_lease BIGINT, p_floor BIGINT, p_now BIGINT,
    OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    -- The row always changes, because ROW_COUNT() ignores unchanged rows.
    UPDATE lockwright_holds SET expires_at = p_now + p_lease + (expires_at = p_now + p_lease)
        WHERE lock_name = p_lock AND ticket = p_ticket AND expires_at > p_now;
    IF ROW_COUNT() = 0 THEN
        SET p_reply = 'gone';
    ELSE
        IF p_floor > 0 THEN
            UPDATE lockwright_locks SET token = GREATEST(token, p_floor) WHERE lock_name = p_lock;
        END IF;
        SELECT CONCAT('granted ', token, ' ', waiter_count > 0) INTO p_reply
            FROM lockwright_locks WHERE lock_name = p_lock;
    END IF;
END//

-- Removes a ticket's hold or queue entry. A revocation also notifies the ticket's client.
CREATE PROCEDURE lockwright_release_v1(
    p_lock VARBINARY(600), p_ticket VARBINARY(160), p_is_revocation BOOLEAN, p_now BIGINT,
    OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_removed INT;
    DECLARE v_kept_ticket VARBINARY(200) DEFAULT REPLACE(p_ticket, ':', '/kept:');

    DELETE FROM lockwright_holds WHERE lock_name = p_lock AND ticket = p_ticket;
    SET v_removed = ROW_COUNT();
    -- A client releases after 'keep' only if it got no reply, so undo that as well.
    IF v_removed = 0 AND NOT p_is_revocation THEN
        DELETE FROM lockwright_holds WHERE lock_name = p_lock AND ticket = v_kept_ticket;
        SET v_removed = ROW_COUNT();
    END IF;

    IF v_removed > 0 THEN
        SET p_reply = 'done';
        IF p_is_revocation THEN CALL lockwright_notify_v1('gone', p_lock, p_ticket, p_now); END IF;
    ELSE
        SET p_reply = 'gone';
        DELETE FROM lockwright_waiters WHERE lock_name = p_lock AND ticket = p_ticket;
        IF ROW_COUNT() > 0 THEN
            UPDATE lockwright_locks SET waiter_count = waiter_count - 1 WHERE lock_name = p_lock;
            IF p_is_revocation THEN
                CALL lockwright_notify_v1('recheck', p_lock, p_ticket, p_now);
            END IF;
        END IF;
    END IF;
    CALL lockwright_settle_v1(p_lock, p_now);
END//

-- Moves a hold to another ticket, without its owner. A retry finds it already moved.
CREATE PROCEDURE lockwright_transfer_v1(
    p_lock VARBINARY(600), p_from MEDIUMBLOB, p_to VARBINARY(160), p_permits INT, p_lease BIGINT,
    p_floor BIGINT, p_now BIGINT, OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    UPDATE lockwright_holds SET ticket = p_to, owner = p_to, permits = LEAST(permits, p_permits)
        WHERE lock_name = p_lock AND ticket = p_from AND expires_at > p_now;
    CALL lockwright_settle_v1(p_lock, p_now);
    CALL lockwright_renew_v1(p_lock, p_to, p_lease, p_floor, p_now, p_reply);
END//

CREATE PROCEDURE lockwright_resize_v1(
    p_lock VARBINARY(600), p_limit INT, p_size INT, p_now BIGINT, OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    UPDATE lockwright_locks
        SET resized_from = NULLIF(p_limit, p_size), resized_to = NULLIF(p_size, p_limit)
        WHERE lock_name = p_lock;
    -- An event for no client, so that a retry also writes a row and waits for replication.
    CALL lockwright_notify_v1('recheck', p_lock, '', p_now);
    -- Waiters that can no longer fit are rejected when they repeat their request.
    INSERT INTO lockwright_events (client_id, kind, lock_name, ticket, created_at)
        SELECT client_id, 'recheck', lock_name, ticket, p_now
        FROM lockwright_waiters WHERE lock_name = p_lock AND permits > p_size;
    CALL lockwright_settle_v1(p_lock, p_now);
    SET p_reply = CONCAT('size ', p_size);
END//
