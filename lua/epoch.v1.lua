--[[
  The epoch script, version 1. An epoch is a time in which one server has kept all its data. It begins
  closed: clients acquire nothing, so that the holders of the previous one can reclaim their holds.

  The key's name includes the server's identity. So it is missing after a restart, a flush or a
  promotion, whatever data the server has.

  Input:
    KEYS[1]   <prefix>{lockwright:epoch:<n>}:<identity>, a hash:
                began     in microseconds, which also identifies the epoch
                wait      brief | full
                open      exists once the wait is over
                settled   exists once a reply has said so
                pinned    until this time, the key has no expiry
                <channel> during a brief wait, `began` for each client that has nothing left to reclaim
                sweep, cursor   see sweep.v1.lua
    ARGV[1]   what to begin if the key is missing: brief | full | nothing. Two more values mean `full`,
              and also replace an epoch that exists: `anew` any, and `again` that of ARGV[2]
    ARGV[2]   `began` of the epoch that the client knew on an earlier connection, or nothing. Its server
              may have had holders that have yet to notice its end, so any other epoch gets the full wait
    ARGV[3]   `began` of the last epoch in which the client has finished reclaiming, or nothing
    ARGV[4]   the client's channel
    ARGV[5]   the channel of all clients
    ARGV[6]   `pin`, if a new key must not be evicted during its wait. Without ARGV[2], the former key
              may have been evicted, so the pin lasts longer

  Output, an array:
    missing
    closed, <began>, <wait>, <ms until the client should ask again>
    open | settled, <began>, <wait>, 0   `settled` is the first reply after a full wait's length

  Messages:
    <key>   on the channel of all clients, when an epoch closes
]]

-- In microseconds. A brief wait also lasts until every connected client has finished reclaiming.
local BRIEF_WAIT = 240000
local FULL_WAIT = 4000000
local PINNED_TIME = 600000000
-- In ms. A weekly job still finds the key.
local TTL = 8 * 24 * 3600000

local key, begin, earlier, recovered, own_channel, channel = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local stored = redis.call('HMGET', key, 'began', 'wait', 'open', 'settled', 'pinned')
local began, wait, is_open, pinned = stored[1], stored[2], stored[3], tonumber(stored[5])

local function format_int(number)
  return ('%.0f'):format(number)
end

-- At maxmemory, Redis lets a script allocate only if it has already written.
local function write(...)
  redis.call('HDEL', key, '')
  redis.call('HSET', key, ...)
end

local function close(new_wait)
  -- Without the message, a holder learns of a flush only from its next health check.
  local is_announced = type(redis.pcall('PUBLISH', channel, key)) == 'number'
  wait, is_open = is_announced and new_wait or 'full', false
  write('began', began, 'wait', wait)
  redis.call('HDEL', key, 'open', 'settled')
end

-- Returns the channels of the clients that have finished reclaiming.
local function recovered_clients()
  local hash, channels = redis.call('HGETALL', key), {}
  for i = 1, #hash, 2 do
    if hash[i]:find(':wake:', 1, true) and hash[i + 1] == began then
      channels[#channels + 1] = hash[i]
    end
  end
  return channels
end

local function subscribers(name)
  return tonumber(redis.pcall('PUBSUB', 'NUMSUB', name)[2])
end

local function have_all_recovered()
  local missing, channels = subscribers(channel), recovered_clients()
  if not missing then
    return false
  end
  for i = 1, #channels do
    missing = missing - (subscribers(channels[i]) or 0) -- one that has left makes up for no other
  end
  return missing <= 0
end

-- Of several clients that ask for a replacement at once, one is enough. But a snapshot can have a
-- young epoch too, which shows if it is brief or the client has known it before.
local is_replaced = began and begin == 'anew'
  and (wait == 'brief' or earlier == began or math.max(now - began, began - now) > FULL_WAIT / 8)
  or begin == 'again' and began == earlier
local has_clock_stepped_back = began and not is_open and now < began + 0
if not began and begin == '' then
  return { 'missing' }
elseif not began or is_replaced or has_clock_stepped_back then
  began = format_int(now)
  close(begin == 'brief' and 'brief' or 'full')
  if ARGV[6] == 'pin' then
    pinned = now + (earlier == '' and PINNED_TIME or FULL_WAIT)
    write('pinned', format_int(pinned))
  end
end

local age = now - began
if wait == 'brief' and earlier ~= '' and earlier ~= began and age >= 0 and age < FULL_WAIT then
  close('full')
end
if not is_open and wait == 'brief' and recovered == began then
  write(own_channel, began)
end
if not is_open and (age >= FULL_WAIT or wait == 'brief' and age >= BRIEF_WAIT and have_all_recovered()) then
  is_open = true
  write('open', '1')
  for _, client in ipairs(recovered_clients()) do
    redis.call('HDEL', key, client)
  end
end

-- A server that refuses writes can still confirm an open epoch.
if now >= (pinned or 0) and redis.call('PTTL', key) < TTL - 3600000 then
  redis.pcall('PEXPIRE', key, format_int(TTL))
end
if is_open then
  local settles = not stored[4] and age >= FULL_WAIT and pcall(write, 'settled', '1')
  return { settles and 'settled' or 'open', began, wait, '0' }
end
local pause = FULL_WAIT - age
if wait == 'brief' then
  pause = age < BRIEF_WAIT and BRIEF_WAIT - age or math.min(pause, age / 4)
end
return { 'closed', began, wait, format_int(math.floor(pause / 1000) + 1) }
