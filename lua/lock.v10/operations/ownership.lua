--[[
  assign   like `renew`, and makes the request's owner the owner of the hold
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

