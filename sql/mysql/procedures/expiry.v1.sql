-- Expired holds, unresponsive waiters and unused rows.
DELIMITER //

-- Removes expired holds, recounts the held permits, and promotes waiters.
CREATE PROCEDURE lockwright_settle_v1(p_lock VARBINARY(600), p_now BIGINT)
SQL SECURITY INVOKER COMMENT 'lockwright v1'
settle: BEGIN
    DECLARE v_held, v_expired, v_waiters BIGINT;

    SELECT COALESCE(SUM(IF(expires_at > p_now, permits, 0)), 0), SUM(expires_at <= p_now)
        INTO v_held, v_expired FROM lockwright_holds FORCE INDEX (PRIMARY) WHERE lock_name = p_lock;
    IF v_expired > 0 THEN CALL lockwright_expire_holds_v1(p_lock, p_now); END IF;
    UPDATE lockwright_locks SET held_permits = v_held WHERE lock_name = p_lock;
    -- No waiter fits beside an unchanged exclusive hold.
    IF ROW_COUNT() = 0 AND v_held >= 1000000000 THEN LEAVE settle; END IF;
    SELECT waiter_count INTO v_waiters FROM lockwright_locks WHERE lock_name = p_lock;
    IF v_waiters > 0 THEN CALL lockwright_promote_v1(p_lock, p_now); END IF;
END//

-- The client of an expired hold is presumed dead, so its waiters are removed too.
CREATE PROCEDURE lockwright_expire_holds_v1(p_lock VARBINARY(600), p_now BIGINT)
SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_ticket VARBINARY(160);
    DECLARE expired CURSOR FOR
        SELECT ticket FROM lockwright_holds WHERE lock_name = p_lock AND expires_at <= p_now;
    DECLARE EXIT HANDLER FOR NOT FOUND CLOSE expired;

    OPEN expired;
    LOOP
        FETCH expired INTO v_ticket;
        DELETE FROM lockwright_holds WHERE lock_name = p_lock AND ticket = v_ticket;
        CALL lockwright_notify_v1('gone', p_lock, v_ticket, p_now);
        CALL lockwright_evict_v1(p_lock, SUBSTRING_INDEX(v_ticket, ':', 1), p_now);
    END LOOP;
END//

-- Removes a client's waiters if its heartbeat has expired, and settles the lock. Every client calls
-- this for every name, so it replies 'busy' instead of waiting for a locked row.
CREATE PROCEDURE lockwright_expire_client_v1(
    p_lock VARBINARY(600), p_client VARBINARY(160), OUT p_reply VARBINARY(160)
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
attempt: BEGIN
    DECLARE v_now, v_rows, v_locked BIGINT;
    DECLARE v_is_alive BOOLEAN;

    SET p_reply = 'busy';
    SELECT COUNT(*) INTO v_locked FROM lockwright_locks FORCE INDEX (PRIMARY)
        WHERE lock_name = p_lock FOR UPDATE SKIP LOCKED;
    IF v_locked = 0 THEN
        SELECT COUNT(*) INTO v_rows FROM lockwright_locks WHERE lock_name = p_lock;
        IF v_rows > 0 THEN LEAVE attempt; END IF;
        CALL lockwright_now_v1(v_now);
        INSERT INTO lockwright_locks (lock_name, token) VALUES (p_lock, v_now - 64)
            ON DUPLICATE KEY UPDATE token = token;
    END IF;
    SELECT COUNT(*) INTO v_rows FROM lockwright_holds WHERE lock_name = p_lock;
    SELECT COUNT(*) INTO v_locked FROM lockwright_holds FORCE INDEX (PRIMARY)
        WHERE lock_name = p_lock FOR UPDATE SKIP LOCKED;
    IF v_locked < v_rows THEN LEAVE attempt; END IF;

    CALL lockwright_now_v1(v_now);
    SELECT COUNT(*) INTO v_is_alive
        FROM lockwright_clients WHERE client_id = p_client AND expires_at > v_now;
    IF NOT v_is_alive THEN CALL lockwright_evict_v1(p_lock, p_client, v_now); END IF;
    CALL lockwright_settle_v1(p_lock, v_now);
    SET p_reply = 'done';
END//

-- Removes a client's waiters. If it was only slow, the events make them queue again.
CREATE PROCEDURE lockwright_evict_v1(p_lock VARBINARY(600), p_client VARBINARY(160), p_now BIGINT)
SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_evicted INT;

    INSERT INTO lockwright_events (client_id, kind, lock_name, ticket, created_at)
        SELECT client_id, 'recheck', lock_name, ticket, p_now
        FROM lockwright_waiters FORCE INDEX (by_client)
        WHERE client_id = p_client AND lock_name = p_lock;
    SET v_evicted = ROW_COUNT();
    IF v_evicted > 0 THEN
        -- A table scan would wait for the rows of other names.
        DELETE lockwright_waiters FROM lockwright_waiters FORCE INDEX (by_client)
            WHERE client_id = p_client AND lock_name = p_lock;
        UPDATE lockwright_locks SET waiter_count = waiter_count - v_evicted WHERE lock_name = p_lock;
    END IF;
END//

-- Deletes up to p_limit rows per table that have been unused for p_retention, and returns their
-- number. It skips locked rows, so it never waits for a batch or for another sweep.
CREATE PROCEDURE lockwright_sweep_v1(p_retention BIGINT, p_limit INT)
SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_cutoff, v_id BIGINT;
    DECLARE v_table, v_key VARBINARY(600);
    DECLARE v_found, v_deleted INT DEFAULT 0;
    DECLARE unused CURSOR FOR
        (SELECT 'locks', lock_name, 0 FROM lockwright_locks WHERE idle_token < v_cutoff LIMIT p_limit)
        UNION ALL
        (SELECT 'events', '', id FROM lockwright_events WHERE created_at < v_cutoff LIMIT p_limit)
        UNION ALL
        (SELECT 'clients', client_id, 0 FROM lockwright_clients c WHERE expires_at < v_cutoff
            AND NOT EXISTS (SELECT 1 FROM lockwright_waiters w WHERE w.client_id = c.client_id)
            LIMIT p_limit);
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;

    CALL lockwright_require_primary_v1();
    CALL lockwright_now_v1(v_cutoff);
    SET v_cutoff = v_cutoff - p_retention;
    START TRANSACTION;
    OPEN unused;
    BEGIN
        DECLARE EXIT HANDLER FOR NOT FOUND CLOSE unused;
        LOOP
            FETCH unused INTO v_table, v_key, v_id;
            CASE v_table
                WHEN 'locks' THEN
                    SELECT COUNT(*) INTO v_found FROM lockwright_locks FORCE INDEX (PRIMARY)
                        WHERE lock_name = v_key AND idle_token < v_cutoff FOR UPDATE SKIP LOCKED;
                    IF v_found THEN DELETE FROM lockwright_locks WHERE lock_name = v_key; END IF;
                WHEN 'events' THEN
                    SELECT COUNT(*) INTO v_found FROM lockwright_events FORCE INDEX (PRIMARY)
                        WHERE id = v_id FOR UPDATE SKIP LOCKED;
                    IF v_found THEN DELETE FROM lockwright_events WHERE id = v_id; END IF;
                WHEN 'clients' THEN
                    SELECT COUNT(*) INTO v_found FROM lockwright_clients FORCE INDEX (PRIMARY)
                        WHERE client_id = v_key AND expires_at < v_cutoff FOR UPDATE SKIP LOCKED;
                    IF v_found THEN DELETE FROM lockwright_clients WHERE client_id = v_key; END IF;
            END CASE;
            SET v_deleted = v_deleted + v_found;
        END LOOP;
    END;
    COMMIT;
    SELECT v_deleted;
END//
