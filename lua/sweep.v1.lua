--[[
  The sweep script, version 1. Where held keys have no expiry, it gives one to those that no release
  has emptied: the keys of crashed holders and of kept locks that have ended. Clients take turns to
  scan for them.

  turn     KEYS[1] is the epoch's key, and ARGV[2] the length of a turn in ms
           Replies `scan, <cursor>`, or `wait, <ms>` if it is too early
  save     KEYS[1] is the epoch's key, ARGV[2] the ms until the next turn, and ARGV[3] the cursor
  expire   KEYS are hashes of locks and epochs. Other data is left alone
]]

local HASH_TTL = '60000'
local EPOCH_TTL = '691200000' -- see epoch.v1.lua
-- In ms. A longer wait shows that the clock has stepped back.
local MAX_WAIT = 3600000

local time = redis.call('TIME')
local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)

local function schedule(...)
  redis.call('HDEL', KEYS[1], '') -- lets the script write at maxmemory
  redis.call('HSET', KEYS[1], 'sweep', ('%.0f'):format(now_ms + ARGV[2]), ...)
end

local function is_abandoned(key)
  local hash, has_token = redis.pcall('HGETALL', key), false
  for i = 1, #hash, 2 do
    local expiry = hash[i]:find('^[^ :]+:%d') and hash[i + 1]:match('^(%d+) %d+/?%d* %d+ ')
    if hash[i] == 'token' then
      has_token = #hash[i + 1] == 16 and hash[i + 1]:find('^%d+$')
    elseif not expiry or expiry + 0 > now_ms then
      return false
    end
  end
  return has_token
end

-- The epoch of a former server has no client that would end its pin.
local function is_overdue_epoch(key)
  local pinned = key:sub(-1) ~= '}' and tonumber(redis.pcall('HMGET', key, 'pinned')[1])
  return pinned and pinned / 1000 <= now_ms
end

if ARGV[1] == 'expire' then
  for _, key in ipairs(KEYS) do
    local is_pinned = redis.call('PTTL', key) == -1
    local ttl = is_pinned and (is_overdue_epoch(key) and EPOCH_TTL or is_abandoned(key) and HASH_TTL)
    if ttl then
      redis.call('PEXPIRE', key, ttl)
    end
  end
  return { 'done' }
end

local stored = redis.call('HMGET', KEYS[1], 'began', 'sweep', 'cursor')
local wait = (stored[2] or 0) - now_ms
if not stored[1] then
  return { 'wait', '15000' } -- the server has been flushed
elseif ARGV[1] == 'save' then
  schedule('cursor', ARGV[3])
  return { 'done' }
elseif wait > 0 and wait < MAX_WAIT then
  return { 'wait', ('%.0f'):format(wait) }
end
schedule()
return { 'scan', stored[3] or '0' }
