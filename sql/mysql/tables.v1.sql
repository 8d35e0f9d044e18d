-- The tables. Run this file first, and the files in procedures/ in the same session.
--
-- Times are Unix microseconds on the server's clock. Strings are binary, so no collation applies.
-- Clients use an object only if it has the comment 'lockwright v1'.

-- A procedure keeps the settings that it was created with.
SET NAMES utf8mb4, sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION';
DELIMITER //

-- One row per name in use. Its row lock serializes the operations on that name.
CREATE TABLE IF NOT EXISTS lockwright_locks (
    lock_name VARBINARY(600) NOT NULL PRIMARY KEY,
    -- The start of the latest token range.
    token BIGINT NOT NULL,
    held_permits BIGINT NOT NULL DEFAULT 0,
    -- The limit that the current holders declared.
    permit_limit INT NOT NULL DEFAULT 0,
    waiter_count INT NOT NULL DEFAULT 0,
    -- A resized semaphore's declared limit and current size.
    resized_from INT,
    resized_to INT,
    -- Set if the row only records a token, and can be deleted once the clock is well past it.
    idle_token BIGINT AS
        (IF(held_permits = 0 AND waiter_count = 0 AND resized_to IS NULL, token, NULL)) STORED,
    KEY by_idle_token (idle_token)
) ENGINE = InnoDB COMMENT 'lockwright v1'//

CREATE TABLE IF NOT EXISTS lockwright_holds (
    lock_name VARBINARY(600) NOT NULL,
    ticket VARBINARY(160) NOT NULL,
    owner MEDIUMBLOB NOT NULL,
    permits INT NOT NULL,
    permit_limit INT NOT NULL,
    acquired_at BIGINT NOT NULL,
    expires_at BIGINT NOT NULL,
    -- Lets a poll find the expired holds that block a waiter ahead of all others.
    is_contended BOOLEAN NOT NULL,
    PRIMARY KEY (lock_name, ticket),
    KEY by_expiry (is_contended, expires_at)
) ENGINE = InnoDB COMMENT 'lockwright v1'//

CREATE TABLE IF NOT EXISTS lockwright_waiters (
    lock_name VARBINARY(600) NOT NULL,
    ticket VARBINARY(160) NOT NULL,
    client_id VARBINARY(160) NOT NULL,
    queue_order BIGINT NOT NULL,
    owner MEDIUMBLOB NOT NULL,
    permits INT NOT NULL,
    permit_limit INT NOT NULL,
    handoff_lease BIGINT NOT NULL,
    PRIMARY KEY (lock_name, ticket),
    KEY by_order (lock_name, queue_order),
    KEY by_client (client_id, lock_name)
) ENGINE = InnoDB COMMENT 'lockwright v1'//

-- One heartbeat keeps all waiters of a client alive.
CREATE TABLE IF NOT EXISTS lockwright_clients (
    client_id VARBINARY(160) NOT NULL PRIMARY KEY,
    expires_at BIGINT NOT NULL,
    KEY by_expiry (expires_at)
) ENGINE = InnoDB COMMENT 'lockwright v1'//

-- Notifications that their client has not acknowledged: 'recheck', 'wanted' or 'gone'.
CREATE TABLE IF NOT EXISTS lockwright_events (
    id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    client_id VARBINARY(160) NOT NULL,
    kind VARBINARY(16) NOT NULL,
    lock_name VARBINARY(600) NOT NULL,
    ticket VARBINARY(160) NOT NULL,
    created_at BIGINT NOT NULL,
    KEY by_client (client_id),
    KEY by_age (created_at)
) ENGINE = InnoDB COMMENT 'lockwright v1'//

CREATE TABLE IF NOT EXISTS lockwright_fenced (
    name VARBINARY(600) NOT NULL PRIMARY KEY,
    token BIGINT NOT NULL,
    -- NULL after a deletion.
    value LONGBLOB,
    -- Makes a repeated write change the row, so that its commit also waits for replication.
    write_count BIGINT NOT NULL
) ENGINE = InnoDB COMMENT 'lockwright v1'//
