-- Fenced values.
DELIMITER //

-- Writes a value, or NULL to delete it. Returns 0 if a higher token has written before, else 1.
CREATE PROCEDURE lockwright_write_fenced_v1(p_name VARBINARY(600), p_token BIGINT, p_value LONGBLOB)
SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    CALL lockwright_require_primary_v1();
    INSERT INTO lockwright_fenced (name, token, value, write_count)
        VALUES (p_name, p_token, p_value, 1)
        ON DUPLICATE KEY UPDATE
            value = IF(token <= p_token, p_value, value),
            write_count = write_count + (token <= p_token),
            token = GREATEST(token, p_token);
    SELECT ROW_COUNT() > 0;
END//

CREATE PROCEDURE lockwright_read_fenced_v1(p_name VARBINARY(600))
SQL SECURITY INVOKER COMMENT 'lockwright v1'
BEGIN
    CALL lockwright_require_primary_v1();
    SELECT value FROM lockwright_fenced WHERE name = p_name AND value IS NOT NULL;
END//
