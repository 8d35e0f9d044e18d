--[[
  The fenced value script, version 4: a string that rejects writes with a stale fencing token.

  Input:
    KEYS[1]   <prefix>{<name>}:fenced, a hash with the `token`, `value` and `ticket` of the last write
    ARGV[1]   operation: read | get | write | record | delete
    ARGV[2]   the writer's token, any 64-bit integer. For `read`, an optional size limit in bytes
    ARGV[3]   value. For `get`, an optional size limit in bytes
    ARGV[4]   ticket: <client>:<number>, which orders the writes of one client

  Output, an array:
    read    value, <value> | none | large (the value exceeds the limit)
    get     written, <value> | written (no value) | large | stale. It stores the token, and keeps the value
    write   written | stale
    record  the same. It also succeeds at maxmemory, so the value must be small
    delete  the same. It writes an empty value, which counts as absent while `deleted` names its ticket

  Fails with WRONGTYPE if the key holds another application's data.
]]

local TICKET_PATTERN = '^(.*):(%d+)$'
-- It names no client, so that no write counts as delayed behind it.
local NO_TICKET = ':0'

-- Compares decimal strings. Lua's numbers are exact only up to 2^53, so larger neighbors can round
-- to the same number. The digits then decide.
local function is_less(left, right)
  if left == right or tonumber(left) ~= tonumber(right) then
    return tonumber(left) < tonumber(right)
  end
  local is_closer_to_zero = #left < #right or (#left == #right and left < right)
  return is_closer_to_zero == (tonumber(left) > 0)
end

local stored = redis.call('HMGET', KEYS[1], 'token', 'value', 'ticket', 'deleted', 'writers')
local token, value = stored[1], stored[2]
local last_client, last_number = (stored[3] or ''):match(TICKET_PATTERN)
-- Commit 3657dff stored `writers` instead of `ticket`.
local is_fenced_value = token and token:find('^%-?%d+$') and value and (last_client or stored[5])
if not is_fenced_value and redis.call('EXISTS', KEYS[1]) == 1 then
  return redis.error_reply('WRONGTYPE the key does not hold a fenced value')
end

local function read(limit, present, absent)
  if value and limit and #value > tonumber(limit) then
    return { 'large' }
  end
  local is_deleted = stored[4] and stored[4] == stored[3]
  return token and not is_deleted and { present, value } or { absent }
end

if ARGV[1] == 'read' then
  return read(ARGV[2], 'value', 'none')
end
if token and is_less(ARGV[2], token) then
  return { 'stale' }
end

if ARGV[1] == 'get' then
  if token then
    redis.call('HSET', KEYS[1], 'token', ARGV[2])
  else
    redis.call('HSET', KEYS[1], 'token', ARGV[2], 'value', '', 'ticket', NO_TICKET, 'deleted', NO_TICKET)
  end
  return read(ARGV[3], 'written', 'written')
end

-- A delayed write must not replace a later one from the same client.
local client, number = ARGV[4]:match(TICKET_PATTERN)
if client ~= last_client or is_less(last_number, number) then
  if ARGV[1] == 'record' then
    -- Redis checks maxmemory only until a script's first write. No field has this name.
    redis.call('HDEL', KEYS[1], '')
  end
  redis.call('HSET', KEYS[1], 'token', ARGV[2], 'value', ARGV[3], 'ticket', ARGV[4])
  if ARGV[1] == 'delete' then
    redis.call('HSET', KEYS[1], 'deleted', ARGV[4])
  end
end
return { 'written' }
