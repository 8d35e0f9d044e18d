--[[
  Fast paths for the steady state of a contended lock: one exclusive holder, and exclusive waiters
  without an owner. Nothing can be shared or re-entered, so no grant rule needs evaluating. Both
  return nil, having changed nothing, in any other situation.
]]

-- Matches the queue entry of such a waiter, and captures its ticket and lease.
local PLAIN_WAITER = '^([^ :]+:%d%S*) 1000000000 1000000000 (%d+) $'

-- Returns the ticket in lock_hash and the value of its field, if there is exactly one.
local function only_ticket()
  if #lock_hash == 4 and lock_hash[1] == 'token' and lock_hash[2]:find(token_pattern) then
    return lock_hash[3], lock_hash[4]
  end
end

-- Returns how many ms a waiter with this lease has to show that it is alive. Clients of version 1
-- do not recheck more often with a short lease, and do not send the leading zero.
local function waiter_timeout(lease)
  return lease:find('^0') and math.min(HANDOFF_LEASE, math.floor(lease / 3)) or HANDOFF_LEASE
end

local function extend_queue_ttl()
  redis.call('PEXPIRE', queue_key, format_int(QUEUE_TTL))
end

-- acquire: appends a newcomer behind other waiters. The general case is enqueue in acquire.v2.lua.
local function fast_enqueue()
  local holder, hold = only_ticket()
  local expires_at = holder and hold:match('^(%d+) 1000000000 %d+ $')
  local is_held_by_other = expires_at and tonumber(expires_at) > now_ms and holder ~= caller_ticket
  if not (operation == 'acquire' and is_held_by_other and group.request:find('^%d+ %d+ %d+ $')) then
    return
  end
  local head = (redis.call('LINDEX', queue_key, '0') or ''):match(PLAIN_WAITER)
  local entry = caller_ticket .. ' ' .. group.request
  if not head or head == holder or redis.call('LPOS', queue_key, entry) then
    return
  end
  local position = redis.call('RPUSH', queue_key, entry) - 1
  extend_queue_ttl()
  return ('queued %d'):format(position)
end

-- release: passes the lock to the first waiter. The general case is hand_off in queue.v2.lua.
local function fast_hand_off()
  local is_list, waiters = pcall(redis.call, 'LRANGE', queue_key, '0', '1')
  if not is_list then
    return -- the general case removes the hold before it reports foreign data
  end
  local ticket, lease = waiters[1]:match(PLAIN_WAITER)
  local follower = waiters[2] and waiters[2]:match(PLAIN_WAITER)
  if not ticket or ticket == caller_ticket or (waiters[2] and not follower) or follower == ticket then
    return
  end
  read_clock()
  lock_hash = redis.call('HGETALL', lock_key)
  local channel = channel_of(ticket)
  if only_ticket() ~= caller_ticket or not is_subscribed(channel) then
    return
  end

  lease = math.min(waiter_timeout(lease), tonumber(lease))
  local token = format_int(next_token_range(lock_hash[2], true))
  local hold = format_hold(now_ms + lease, ALL_PERMITS, ALL_PERMITS, format_int(now_ms), '')
  redis.call('HDEL', lock_key, caller_ticket)
  redis.call('LPOP', queue_key)
  redis.call('HSET', lock_key, 'token', token, ticket, hold)
  extend_hash_ttl(lock_key, lease)
  notify_granted(channel, ticket, token, lease, follower)
  return 'done'
end

if not is_batch then
  local reply = (operation == 'acquire' and fast_enqueue()) or (operation == 'release' and fast_hand_off())
  if reply then
    return reply
  end
end

