--[[
  renew   restarts the lease of a hold, and raises the lock's token to the token floor

  KEYS   the hash, the queue. The queue is left out while the cluster slot migrates
  ARGV   operation, ticket, <permits> <limit> <lease ms> <owner>, token floor

  Replies:
    granted <token> <contended>
    gone   the hold has expired or was removed
]]

-- Gives the caller's hold a new lease under the field `new_ticket`, where a retry finds it.
-- Without `new_owner`, the hold keeps its owner.
local function extend(lock, request, new_ticket, new_owner)
  local stored = redis.call('HMGET', lock.key, 'token', request.ticket, new_ticket)
  local hold = if_live(lock, parse_hold(new_ticket, stored[2])) or if_live(lock, parse_hold(new_ticket, stored[3]))
  if not hold then
    return 'gone'
  end
  hold.owner = new_owner or hold.owner
  local token = request.token_floor > tonumber(stored[1]) and format_int(request.token_floor) or stored[1]

  allow_writes(lock)
  lock.state, lock.hash = nil, nil -- a later request of the batch has to scan again
  write_hold(lock, token, hold, request.lease)
  if new_ticket ~= request.ticket then
    redis.call('HDEL', lock.key, request.ticket)
  end
  return 'granted ' .. token .. ((not lock.queue_key or has_waiters(lock)) and ' 1' or ' 0')
end

local function renew(lock, request)
  return extend(lock, request, request.ticket)
end

