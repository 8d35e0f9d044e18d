--[[
  The Redisson script, version 4. It uses Redisson's keys and channels, so that Rust and Java
  clients exclude each other. There is no handoff: a release wakes waiters, which then retry.

  Input:
    KEYS[1]   the hash of holds (see state.v4.lua). Other keys and channels are derived from it
    KEYS[2..] the derived keys, in any order. They are listed only to declare them
    ARGV[1]   operation: acquire | queue | wait | try | enter | renew | keep | release | end
    ARGV[2]   kind: lock | fair | read | write
    ARGV[3]   ticket: <client>:<number>, unique to one attempt, which makes calls idempotent
    ARGV[4]   owner, or empty
    ARGV[5]   lease, in ms
    ARGV[6]   the prefix of the clients' own channels
    ARGV[7]   `relaxed` if the caller's next recheck is up to 11 s away

  The file of each operation describes its replies and events. An operation that needs a key with
  another application's data fails with WRONGTYPE, and leaves that data unchanged.

  A failed command undoes no earlier one, and Dragonfly can refuse any write that needs memory. So
  an operation adds before it removes, and never leaves a hash without a hold or a TTL.
]]

-- Redisson's messages. In Java, WAKE_ONE also reaches a thread that starts to wait a moment later.
local WAKE_ONE, WAKE_ALL = '0', '1'

local lock_key = KEYS[1]
local operation, kind, caller_ticket, caller_owner = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local lease = math.max(tonumber(ARGV[5]), 1)
local client_channel_prefix = ARGV[6]

local tagged_key = lock_key:find('{', 1, true) and lock_key or '{' .. lock_key .. '}'
local mutex_channel = 'redisson_lock__channel:' .. tagged_key
local rw_channel = 'redisson_rwlock:' .. tagged_key

local time = redis.call('TIME')
local now_us = time[1] * 1000000 + time[2]
local now_ms = math.floor(now_us / 1000)

local function subscriber_count(channel)
  return tonumber(redis.call('PUBSUB', 'NUMSUB', channel)[2])
end

-- At maxmemory, Redis lets a script allocate only if it has already written. An operation that must
-- work there first deletes a field that does not exist.
local function allow_writes()
  redis.call('HDEL', lock_key, 'absent:0')
end

-- Aborts the call with the error code that Redis uses for a key of another type.
local function reject_foreign_data()
  error('WRONGTYPE the key does not hold lock state', 0)
end

