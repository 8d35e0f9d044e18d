--[[
  Keeps the position of a fair waiter that is absent: it is disconnected when its turn comes, or it is
  the head of the queue and its liveness lease has expired. Its client gets a grace period, which is a
  field of the hash:

    <client>:0.grace   <expiry ms> 0 <since ms>

  No handoff passes that client's fair waiters meanwhile. A sign of life deletes the field, and
  expiry.lua handles one that expires instead. While it exists, the fast path leaves the lock alone.

  Messages:
    stalled <ticket> <ms> <key>   the waiter should recheck after this time, when the period is over
]]

local GRACE_PERIOD = 2000
-- The grace period of no client in particular, which stops every handoff. See rejoin.lua.
local REJOIN_GRACE_FIELD = 'rejoin:0.grace'

-- A leading zero on a ticket's number marks it as fair.
local function is_fair(ticket)
  return ticket:find(':0%d')
end

-- Returns the grace period of the ticket's client, if it has one.
local function grace_of(lock, ticket)
  return next(lock.state.grace_periods) and lock.state.grace_periods[client_of(ticket) .. ':0.grace']
end

-- `caller` is the ticket of an acquire, which shows that its client is there even without a subscription.
local function is_present(lock, ticket, caller)
  return caller and client_of(caller) == client_of(ticket) or is_connected(lock.key, ticket)
end

-- Returns whether an acquire by the ticket `caller` is a sign of life from a client's waiters. The
-- head has to send its own, because its task may no longer be polled while its client's others are.
local function is_sign_of_life(caller, client, head)
  local must_be_head = head and client_of(head.ticket) == client
  return caller and client_of(caller) == client and (not must_be_head or head.ticket == caller)
end

-- A head that leaves the queue can send no sign of life. Requests from its client's other waiters did
-- not count while it was the head, so its period must not evict them.
local function end_grace_of_head(lock, head, leaving_ticket)
  local grace = head.ticket == leaving_ticket and grace_of(lock, leaving_ticket)
  if grace then
    delete_field(lock, grace.ticket)
  end
end

-- Stores a grace period of the length that suits `waiter`, and returns it.
local function start_grace(lock, field, waiter)
  if lock.state.token == '0' then
    lock.state.token = format_int(lock.now_us) -- the hash has been lost
  end
  allow_writes(lock)
  local grace = { ticket = field, permits = '0', limit = ALL_PERMITS, owner = '' }
  add_hold(lock, grace, math.min(GRACE_PERIOD, waiter_timeout(waiter)))
  return grace
end

-- The server has no timers, so it needs a request to end a stall on time.
local function request_recheck(lock, ticket, grace)
  publish(lock.key, ticket, 'stalled ' .. ticket .. ' ' .. format_int(grace.expires_at - lock.now_ms))
end

-- Starts the grace period of the head's client, and tells the first connected waiter of another client.
local function stall(lock, head)
  local grace = start_grace(lock, client_of(head.ticket) .. ':0.grace', head)
  local is_absent, position, entry = { [client_of(head.ticket)] = true }, 0, head.ticket
  while entry and (is_absent[client_of(entry)] or not is_connected(lock.key, entry)) do
    is_absent[client_of(entry)], position = true, position + 1
    entry = redis.call('LINDEX', lock.queue_key, format_int(position))
  end
  if entry then
    request_recheck(lock, entry:match('^%S*'), grace)
  end
  return grace
end

