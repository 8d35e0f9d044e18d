--[[
  The hash of holds:

    token       the start of the last token range
    <ticket>    <expiry ms> <permits>[/<limit>] <since ms> <owner>
    size:0      <expiry ms> 0/<declared limit> <number> <size>, see operations/resize.lua
    readers:0   see readers.lua
    <client>:0.grace   see grace.lua
    rejoin:0.grace     see rejoin.lua

  Reentrancy needs no counter: each acquisition adds a field with the same owner and its own lease,
  and the lock is free when the last field is gone. Only semaphores store a limit. A field with zero
  permits is not a hold but the liveness lease of the queue head (see operations/acquire.lua).
]]

local SIZE_FIELD = 'size:0'
local SUMMARY_FIELD = 'readers:0'
-- The hold that pauses a semaphore. See operations/resize.lua.
local PAUSE_TICKET = 'paused/kept:0'
-- The most holds on one lock. It bounds the time for which a scan of the hash blocks the server.
local MAX_HOLDERS = 10000

-- Aborts the request with the error code that Redis uses for a key of another type.
local function reject_foreign_data()
  error('WRONGTYPE the key does not hold lock state', 0)
end

-- At maxmemory, Redis lets a script allocate only if it has already written. An operation that must
-- work there first deletes a field that does not exist.
local function allow_writes(lock)
  if not this_call.has_written then
    redis.call('HDEL', lock.key, 'absent:0')
    this_call.has_written = true
  end
end

-- Tells a lock's hash from another application's. The clock has had 16 digits since 2001.
local function is_token(value, now_us)
  return (#value == 16 or now_us < 1e15) and value:find('^%d+$')
end

-- A hold or request without an owner counts as its own owner.
local function owner_of(hold)
  return hold.owner == '' and hold.ticket or hold.owner
end

-- Returns the field name of a kept hold. It belongs to no client, so a delayed acquire or renewal
-- cannot change it, and its expiry is not mistaken for a client crash.
local function kept_ticket(ticket)
  return (ticket:gsub('^[^:]*', '%0/kept'))
end

-- Returns nil if the value is missing or in another format. Numbers that are only written back
-- stay strings, because formatting a number is slow.
local function parse_hold(ticket, value)
  local expiry, permits, limit, since, owner = (value or ''):match('^(%d+) (%d+)/?(%d*) (%d+) (.*)$')
  return expiry and {
    ticket = ticket,
    permits = permits,
    limit = limit == '' and ALL_PERMITS or limit,
    owner = owner,
    since = since,
    expires_at = tonumber(expiry),
  }
end

-- Returns the hold if it has permits and has not expired.
local function if_live(lock, hold)
  return hold and hold.permits ~= '0' and hold.expires_at > lock.now_ms and hold
end

-- Returns whether an owner's exclusive hold is older than the epoch, and has no sign of life. A snapshot
-- may have brought it back, so its owner must not re-enter it. `write_hold` confirms it with a leading
-- zero on `since`. Version 0.1.13 never does, so its holds are trusted: their client IDs have the digit 4
-- in the fourth place from the end. A clock that has stepped back before the epoch tells nothing.
local function is_unconfirmed(lock, hold)
  return hold.owner ~= '' and hold.permits == ALL_PERMITS and hold.since < epoch:sub(4, 16)
    and not hold.since:find('^0') and not hold.ticket:find('4%x%x%x:') and lock.now_us >= epoch:sub(4, 19) + 0
end

-- Stores a hold or liveness lease that ends `lease` ms from now, together with the lock's token.
-- Every operation writes its holds here. `previous` is the ticket's existing hold, if a delayed
-- call must not shorten it.
local function write_hold(lock, token, hold, lease, previous)
  hold.expires_at = math.max(lock.now_ms + lease, previous and previous.expires_at or 0)
  hold.since = previous and previous.since or hold.since or format_int(lock.now_ms)
  if is_unconfirmed(lock, hold) then
    hold.since = '0' .. hold.since
  end
  local share = hold.limit == ALL_PERMITS and hold.permits or hold.permits .. '/' .. hold.limit
  local value = format_int(hold.expires_at) .. ' ' .. share .. ' ' .. hold.since .. ' ' .. hold.owner
  redis.call('HSET', lock.key, 'token', token, hold.ticket, value)
  if pins then
    pin(lock.key)
  elseif redis.call('PTTL', lock.key) < lease + QUEUE_TTL then -- the slack between the TTLs saves most writes
    redis.call('PEXPIRE', lock.key, format_int(lease + HASH_TTL))
  end
end

