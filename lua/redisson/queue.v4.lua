--[[
  The queue of a fair lock: a list of IDs, and a sorted set with the time in ms at which each waiter
  is presumed dead. Every waiter subscribes to a private channel.

  A Java waiter's deadline is that of its predecessor plus its own wait, which can be anything from
  a few ms to hours. When it leaves, it subtracts that wait from the deadlines behind it.
]]

-- The wait, in ms, of a lockwright waiter and of Java's `lock()`.
local POSITION_TIMEOUT = 300000
-- The most of its lease that a waiter adds to that. Java waits until then if the waiter crashes.
local MAX_LEASE_ALLOWANCE = 30000
-- How many ms the head has to acquire a free lock. Longer than the recheck interval of a head with
-- the caller's lease, and short enough to delay the caller by less than that lease.
local CLAIM_TIMEOUT = math.min(2500, math.floor(lease * 2 / 3))
-- How many ms a lockwright waiter has to reconnect, once a disconnected one is at the head.
local GRACE_PERIOD = math.min(2000, CLAIM_TIMEOUT)

local queue_key = 'redisson_lock_queue:' .. tagged_key
local deadlines_key = 'redisson_lock_timeout:' .. tagged_key

local function is_queue_foreign()
  local function is_foreign(reply)
    if reply.err and not reply.err:find('WRONGTYPE') then
      error(reply.err, 0)
    end
    return reply.err or (reply[1] and not parse_id(reply[1]))
  end
  return is_foreign(redis.pcall('LRANGE', queue_key, 0, 0))
    or is_foreign(redis.pcall('ZRANGE', deadlines_key, 0, 0))
end

local function private_channel(id)
  return mutex_channel .. ':' .. id
end

local function wake_waiter(id)
  redis.call('PUBLISH', private_channel(id), WAKE_ONE)
end

-- A node counts only its own subscribers. lockwright subscribes on the lock's primary, but Java may
-- use any node of a cluster, so there only the claim timeout reveals that it has crashed.
local function has_disconnected(waiter)
  return not (is_cluster and waiter.is_java) and subscriber_count(private_channel(waiter.id)) == 0
end

local function deadline_of(id)
  return tonumber(redis.call('ZSCORE', deadlines_key, id) or 0)
end

local function remove_waiter(id)
  redis.call('LREM', queue_key, 1, id)
  redis.call('ZREM', deadlines_key, id)
end

-- Each waiter of a paused client would otherwise block the lock for CLAIM_TIMEOUT. The messages
-- make them queue again when the client resumes.
local function evict_client(client)
  for _, id in ipairs(redis.call('LRANGE', queue_key, 0, -1)) do
    local waiter = parse_id(id)
    if waiter and waiter.client == client and id ~= caller_id then
      remove_waiter(id)
      wake_waiter(id)
    end
  end
end

-- Shortens the deadlines of all disconnected waiters at once, so that their delays do not add up.
-- A waiter's next request lifts the limit.
local function start_grace_periods()
  for _, id in ipairs(redis.call('LRANGE', queue_key, 0, -1)) do
    local waiter = parse_id(id)
    local is_disconnected = waiter and not waiter.is_java and has_disconnected(waiter)
    if is_disconnected and deadline_of(id) > now_ms + GRACE_PERIOD then
      redis.call('ZADD', deadlines_key, now_ms + GRACE_PERIOD, id)
    end
  end
end

-- Returns the ID of the first live waiter, if any, and removes the dead ones before it.
local function queue_head()
  while true do
    local id = redis.call('LINDEX', queue_key, 0)
    if not id or id == caller_id then
      return id
    end
    local waiter = parse_id(id) or reject_foreign_data()
    local is_disconnected, deadline = has_disconnected(waiter), deadline_of(id)
    if is_disconnected and (waiter.is_java or deadline <= now_ms) then
      remove_waiter(id)
    elseif deadline <= now_ms then
      evict_client(waiter.client)
    else
      if is_disconnected and deadline > now_ms + GRACE_PERIOD then
        start_grace_periods()
      end
      return id
    end
  end
end

-- Limits how long the head can leave a free lock unused. Its own next request lifts the limit.
local function start_claim_timeout(head)
  if deadline_of(head) > now_ms + CLAIM_TIMEOUT then
    redis.call('ZADD', deadlines_key, now_ms + CLAIM_TIMEOUT, head)
    wake_waiter(head)
  end
end

-- Makes the caller's deadline at least POSITION_TIMEOUT later than `time_ms`.
local function postpone_deadline(time_ms)
  if deadline_of(caller_id) < time_ms + POSITION_TIMEOUT then
    redis.call('ZADD', deadlines_key, time_ms + POSITION_TIMEOUT, caller_id)
  end
end

-- Appends the caller unless it is already waiting, and returns the number of waiters ahead.
local function join_queue()
  local position = redis.call('LPOS', queue_key, caller_id)
  local predecessor = position ~= 0 and redis.call('LINDEX', queue_key, position and position - 1 or -1)
  -- Java cannot remove an entry without a deadline, so the deadline comes first.
  local earliest = now_ms + math.min(lease, MAX_LEASE_ALLOWANCE)
  postpone_deadline(math.max(predecessor and deadline_of(predecessor) or 0, earliest))
  position = position or redis.call('RPUSH', queue_key, caller_id) - 1
  -- The predecessor's deadline may have been shortened for now.
  postpone_deadline(now_ms + position * POSITION_TIMEOUT)
  return position
end

-- Returns whether the caller was waiting.
local function leave_queue()
  local position = redis.call('LPOS', queue_key, caller_id)
  if not position then
    return false
  end
  remove_waiter(caller_id)
  for _, id in ipairs(redis.call('LRANGE', queue_key, position, -1)) do
    -- A Java waiter with a short wait has little more than the time that is being subtracted.
    local excess = math.min(POSITION_TIMEOUT, deadline_of(id) - now_ms - POSITION_TIMEOUT)
    if excess > 0 then
      redis.call('ZADD', deadlines_key, 'XX', 'INCR', -excess, id)
    end
  end
  return true
end

