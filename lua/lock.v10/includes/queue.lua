--[[
  The fair queue: a list with one entry per waiting ticket, in arrival order.

    <ticket> <permits> <limit> <lease ms> <owner>

  Waiters join at the tail and are served only from the head. The call that frees permits also hands
  them off, so a newcomer cannot overtake a waiter, and a waiting writer blocks the readers behind it.
  Only a fair waiter that has lost its entry joins further ahead (see rejoin.lua).

  Once a call has emptied the queue, `lock.is_drained` replaces every read of it (see header.lua).
]]

-- Reading a queue into Lua costs about as much as searching it this many times with LPOS.
local SEARCHES_PER_INDEX = 24

-- Returns nil if the entry is not a request.
local function parse_entry(entry)
  local ticket, permits, limit, lease, owner = entry:match('^([^ :]+:%d%S*) (%d+) (%d+) (%d+) (.*)$')
  return ticket and { ticket = ticket, permits = permits, limit = limit, lease = lease, owner = owner }
end

local function queue_entries(lock)
  return lock.is_drained and {} or redis.call('LRANGE', lock.queue_key, '0', '-1')
end

-- Returns the request with `position` waiters ahead of it, or false if there is none.
local function waiter_at(lock, position)
  local entry = not lock.is_drained and redis.call('LINDEX', lock.queue_key, position)
  return entry and (parse_entry(entry) or reject_foreign_data())
end

local function queue_head(lock)
  return waiter_at(lock, '0')
end

-- Returns how many ms a waiter has to show that it is alive. A leading zero on its lease says that
-- it rechecks often enough for a shorter time.
local function waiter_timeout(waiter)
  return waiter.lease:find('^0') and math.min(HANDOFF_LEASE, math.floor(waiter.lease / 3)) or HANDOFF_LEASE
end

local function liveness_lease_of(waiter)
  return { ticket = waiter.ticket, permits = '0', limit = ALL_PERMITS, owner = '' }
end

-- Returns the number of waiters ahead of an entry, or false if it is not queued. LPOS scans the
-- queue, so a large batch reads it once into an index instead.
local function queue_position(lock, entry)
  lock.searches = lock.searches + 1
  if lock.is_drained then
    return false
  elseif lock.searches <= SEARCHES_PER_INDEX then
    return redis.call('LPOS', lock.queue_key, entry)
  end
  local index = lock.queue_index
  if not index then
    index = { positions = {}, departures = 0 }
    for number, queued in ipairs(queue_entries(lock)) do
      index.positions[queued] = number - 1
    end
    lock.queue_index = index
  end
  local indexed = index.positions[entry]
  if not indexed then
    index.positions[entry] = 0 -- about to join, so a repetition has to search
    return false
  end
  -- Waiters may have left since, so an indexed position is only a guess.
  local position = math.max(indexed - index.departures, 0)
  if redis.call('LINDEX', lock.queue_key, format_int(position)) ~= entry then
    position = redis.call('LPOS', lock.queue_key, entry)
    index.departures = position and indexed - position or index.departures
  end
  return position
end

-- Appends a request to the queue, and returns its position. `position` is the result of
-- queue_position. Even a ticket's first request has to check, as it can arrive after its own retry.
local function enqueue(lock, request, position)
  position = position or redis.call('RPUSH', lock.queue_key, request.entry) - 1
  lock.is_drained, lock.queued_tickets = false, nil
  redis.call('PEXPIRE', lock.queue_key, format_int(QUEUE_TTL))
  return position
end

-- Removes an entry from a queue that is not empty.
local function dequeue(lock, entry)
  local has_one_waiter = not redis.call('LINDEX', lock.queue_key, '1')
  lock.is_drained = redis.call('LREM', lock.queue_key, '1', entry) == 1 and has_one_waiter
end

-- Removes a waiter whose entry may have other terms than the current request. A batch reads the
-- queue once for all tickets that are not in it, such as holds that another writer has revoked.
local function dequeue_ticket(lock, ticket)
  if lock.queued_tickets and not lock.queued_tickets[ticket] then
    return
  end
  local tickets = {}
  for _, entry in ipairs(queue_entries(lock)) do
    local queued = entry:match('^%S*')
    if queued == ticket then
      return dequeue(lock, entry)
    end
    tickets[queued] = true
  end
  lock.queued_tickets = tickets
end

