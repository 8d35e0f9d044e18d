-- The entry point for lock operations.
DELIMITER //

-- Executes a batch of requests in one transaction, and returns their comma-terminated replies.
-- The client sorts the requests by lock name, so that batches cannot deadlock each other.
--
-- A request is a 96-byte header, then its lock name, ticket and owner. The header has the
-- operation (padded with spaces) and then zero-padded numbers, at the offsets used below.
CREATE PROCEDURE lockwright_run_v1(
    p_client VARBINARY(160), p_waiter_timeout BIGINT, p_requests LONGBLOB
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
run: BEGIN
    DECLARE v_offset INT DEFAULT 1;
    DECLARE v_lock_length, v_ticket_length, v_owner_length INT;
    DECLARE v_header, v_operation, v_reply, v_ticket VARBINARY(160);
    DECLARE v_replies BLOB DEFAULT '';
    DECLARE v_started BIGINT;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;

    CALL lockwright_require_primary_v1();
    CALL lockwright_now_v1(v_started);
    START TRANSACTION;
    WHILE v_offset <= LENGTH(p_requests) DO
        SET v_header = SUBSTRING(p_requests, v_offset, 96),
            v_offset = v_offset + 96,
            v_operation = RTRIM(LEFT(v_header, 10)),
            v_lock_length = SUBSTRING(v_header, 11, 7),
            v_ticket_length = SUBSTRING(v_header, 18, 7),
            v_owner_length = SUBSTRING(v_header, 25, 8),
            v_ticket = SUBSTRING(p_requests, v_offset + v_lock_length, v_ticket_length),
            v_reply = 'done';
        CASE v_operation
            WHEN 'heartbeat' THEN
                CALL lockwright_heartbeat_v1(p_client, v_started + p_waiter_timeout);
            WHEN 'ack' THEN
                DELETE FROM lockwright_events WHERE id = CAST(v_ticket AS SIGNED);
            -- Sent after a poll has found expired rows. The ticket field names their client.
            WHEN 'expire' THEN
                CALL lockwright_expire_client_v1(
                    SUBSTRING(p_requests, v_offset, v_lock_length), v_ticket, v_reply);
            ELSE
                CALL lockwright_dispatch_v1(
                    v_operation,
                    SUBSTRING(p_requests, v_offset, v_lock_length),
                    v_ticket,
                    SUBSTRING(p_requests, v_offset + v_lock_length + v_ticket_length, v_owner_length),
                    SUBSTRING(v_header, 33, 10), -- permits
                    SUBSTRING(v_header, 43, 10), -- limit
                    SUBSTRING(v_header, 53, 12), -- lease
                    SUBSTRING(v_header, 65, 12), -- handoff lease
                    SUBSTRING(v_header, 77, 20), -- token floor
                    p_waiter_timeout, v_started, v_reply);
        END CASE;
        IF v_operation = 'all' AND v_reply = 'busy' THEN
            ROLLBACK;
            SELECT 'busy,';
            LEAVE run;
        END IF;
        SET v_replies = CONCAT(v_replies, v_reply, ','),
            v_offset = v_offset + v_lock_length + v_ticket_length + v_owner_length;
    END WHILE;
    COMMIT;
    SELECT v_replies;
END//

-- Locks the name's row and executes one operation.
CREATE PROCEDURE lockwright_dispatch_v1(
    p_operation VARBINARY(16), p_lock VARBINARY(600), p_ticket VARBINARY(160), p_owner MEDIUMBLOB,
    p_permits INT, p_limit INT, p_lease BIGINT, p_handoff_lease BIGINT, p_floor BIGINT,
    p_waiter_timeout BIGINT, p_started BIGINT, OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_now BIGINT;

    INSERT INTO lockwright_locks (lock_name, token) VALUES (p_lock, p_started - 64)
        ON DUPLICATE KEY UPDATE token = token;
    CALL lockwright_now_v1(v_now);

    CASE
        WHEN p_operation IN ('acquire', 'try', 'enter') THEN
            CALL lockwright_acquire_v1(p_lock, p_ticket, p_owner, p_permits, p_limit, p_lease,
                p_floor, p_operation = 'enter', v_now, p_reply);
            IF p_operation = 'acquire' AND p_reply = 'busy' THEN
                CALL lockwright_enqueue_v1(p_lock, p_ticket, p_owner, p_permits, p_limit,
                    p_handoff_lease, p_waiter_timeout, v_now, p_reply);
            END IF;
        WHEN p_operation IN ('release', 'end') THEN
            CALL lockwright_release_v1(p_lock, p_ticket, p_operation = 'end', v_now, p_reply);
        WHEN p_operation = 'renew' THEN
            CALL lockwright_renew_v1(p_lock, p_ticket, p_lease, p_floor, v_now, p_reply);
        WHEN p_operation = 'all' THEN
            CALL lockwright_acquire_free_v1(p_lock, p_ticket, p_owner, p_permits, p_limit, p_lease,
                GREATEST(p_started, p_floor), v_now, p_reply);
        WHEN p_operation = 'keep' THEN
            CALL lockwright_transfer_v1(p_lock, p_ticket, REPLACE(p_ticket, ':', '/kept:'),
                p_permits, p_lease, p_floor, v_now, p_reply);
        WHEN p_operation = 'transfer' THEN
            CALL lockwright_transfer_v1(p_lock, p_owner, p_ticket,
                p_permits, p_lease, p_floor, v_now, p_reply);
        WHEN p_operation = 'resize' THEN
            CALL lockwright_resize_v1(p_lock, p_limit, p_permits, v_now, p_reply);
        WHEN p_operation = 'size' THEN
            SELECT CONCAT('size ', IF(resized_from = p_limit, resized_to, p_limit)) INTO p_reply
                FROM lockwright_locks WHERE lock_name = p_lock;
    END CASE;
END//

-- Independent of the time zone. Not a function, which would need SUPER if the binary log is on.
CREATE PROCEDURE lockwright_now_v1(OUT p_now BIGINT) SQL SECURITY INVOKER COMMENT 'lockwright v1'
    SET p_now = TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))//

-- The server would let a privileged user write to a demoted primary, and any user read from it.
-- Also stops a session that its client has replaced, and is about to kill.
CREATE PROCEDURE lockwright_require_primary_v1() SQL SECURITY INVOKER COMMENT 'lockwright v1'
    IF CAST(@@read_only AS BINARY) NOT IN ('0', 'OFF') THEN
        SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = 'the server is read-only';
    ELSEIF IS_USED_LOCK(CONCAT('lockwright:replaced:', CONNECTION_ID())) THEN
        SIGNAL SQLSTATE '70100' SET MESSAGE_TEXT = 'the client has replaced this session';
    END IF//
