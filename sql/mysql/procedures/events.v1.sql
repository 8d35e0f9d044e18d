-- Notifications, which clients poll for.
DELIMITER //

CREATE PROCEDURE lockwright_notify_v1(
    p_kind VARBINARY(16), p_lock VARBINARY(600), p_ticket VARBINARY(160), p_now BIGINT
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
    INSERT INTO lockwright_events (client_id, kind, lock_name, ticket, created_at)
        VALUES (SUBSTRING_INDEX(p_ticket, ':', 1), p_kind, p_lock, p_ticket, p_now)//

-- Returns these rows. It writes nothing, and its cost does not grow with the number of tickets.
--
--   (kind, lock, ticket, ID)        an event for the client
--   ('expired', lock, client, 0)    an expired waiter of any client, or an expired hold
--   ('position', lock, '', number)  the client's approximate position in the queue of p_watched
CREATE PROCEDURE lockwright_poll_v1(
    p_client VARBINARY(160), p_watched VARBINARY(600), p_max_events INT, p_max_expired INT
) SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    DECLARE v_now, v_position BIGINT;

    CALL lockwright_require_primary_v1();
    CALL lockwright_now_v1(v_now);
    IF p_watched IS NOT NULL THEN
        SELECT MIN(IF(LOCATE(p_client, ticket) = 1, queue_order, NULL)) - MIN(queue_order)
            INTO v_position
            FROM (SELECT ticket, queue_order FROM lockwright_waiters FORCE INDEX (by_order)
                WHERE lock_name = p_watched ORDER BY queue_order LIMIT 32) front;
    END IF;
    (SELECT 'position', p_watched, '', v_position FROM DUAL WHERE v_position IS NOT NULL)
    UNION ALL
    (SELECT kind, lock_name, ticket, id FROM lockwright_events FORCE INDEX (by_client)
        WHERE client_id = p_client ORDER BY id LIMIT p_max_events)
    UNION ALL
    (SELECT 'expired', lock_name, '', 0 FROM lockwright_holds FORCE INDEX (by_expiry)
        WHERE is_contended IN (FALSE, TRUE) AND expires_at <= v_now
        ORDER BY is_contended DESC LIMIT p_max_expired)
    UNION ALL
    (SELECT 'expired', w.lock_name, w.client_id, 0
        FROM lockwright_clients c FORCE INDEX (by_expiry)
        STRAIGHT_JOIN lockwright_waiters w FORCE INDEX (by_client) ON w.client_id = c.client_id
        WHERE c.expires_at <= v_now LIMIT p_max_expired);
END//
