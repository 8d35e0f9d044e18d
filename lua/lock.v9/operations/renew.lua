--[[
  renew    restarts the lease of a hold, and raises the lock's token to the token floor
  assign   also makes the request's owner the owner of the hold
  keep     like `renew`, and separates the hold from its client and owner, until this lease ends
  since    reads when the hold was granted
  detach   like `keep`, unless the hold conflicts with another one that is not kept. In place of
           the token floor it takes the reply to `since`, and applies only to that hold

  KEYS   the hash, the queue. The queue is left out while the cluster slot migrates
  ARGV   operation, ticket, <permits> <limit> <lease ms> <owner>, token floor

  Replies:
    granted <token> <contended>
    number <since ms>   (`since`)
    gone   the hold has expired or was removed
    busy   there is such a hold, and nothing was changed (`detach`)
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

local function assign(lock, request)
  return extend(lock, request, request.ticket, request.owner)
end

-- A kept hold has no owner, so that it cannot be re-entered.
local function keep(lock, request)
  return extend(lock, request, kept_ticket(request.ticket), '')
end

local function prepare_detach(lock, request)
  local hold = if_live(lock, parse_hold(request.ticket, redis.call('HMGET', lock.key, request.ticket)[1]))
  return hold and 'number ' .. hold.since or 'gone'
end

-- Whoever resumed a re-entered hold would share the lock, and its token, with the owner.
local function detach(lock, request)
  local hash = redis.call('HGETALL', lock.key)
  local own, has_others, has_exclusive
  for i = 1, #hash, 2 do
    local hold = if_live(lock, parse_hold(hash[i], hash[i + 1]))
    if hold and not hold.ticket:find('/kept:', 1, true) then
      own = own or hold.ticket == request.ticket and hold
      has_others = has_others or hold.ticket ~= request.ticket
      has_exclusive = has_exclusive or hold.permits == ALL_PERMITS
    end
  end
  if own and tonumber(own.since) ~= request.token_floor then
    return 'gone' -- a delayed acquire has recreated it, perhaps after another holder's turn
  elseif own and has_others and has_exclusive then
    return 'busy'
  end
  request.token_floor = 0
  return keep(lock, request)
end

