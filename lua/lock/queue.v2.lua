--[[
  The fair queue, KEYS[2]: a list with one entry per waiting ticket, in arrival order.

  Waiters join at the tail (enqueue in acquire.v2.lua) and are served only from the head. The call
  that frees permits also hands them off, so a newcomer cannot overtake a waiter, and a waiting
  writer blocks the readers behind it.
]]

-- Returns the request at the head of the queue, or false if there are no waiters.
local function queue_head()
  local entry = redis.call('LINDEX', queue_key, '0')
  return entry and (parse_request(entry) or reject_foreign_data())
end

-- Returns the number of waiters ahead of the caller, or false if it is not queued.
--
-- Even a ticket's first request has to check, because it can arrive after its own retry. LPOS scans
-- the queue, so a large batch reads it once into an index instead.
local function caller_position()
  if #current_lock.requests < MIN_REQUESTS_TO_INDEX then
    return redis.call('LPOS', queue_key, caller_entry)
  end
  local index = current_lock.queue_index
  if not index then
    index = { positions = {}, departures = 0 }
    for number, entry in ipairs(redis.call('LRANGE', queue_key, '0', '-1')) do
      index.positions[entry] = number - 1
    end
    current_lock.queue_index = index
  end
  local indexed = index.positions[caller_entry]
  if not indexed then
    index.positions[caller_entry] = 0 -- about to join, so a repetition has to search
    return false
  end
  -- Waiters may have left since, so an indexed position is only a guess.
  local position = math.max(indexed - index.departures, 0)
  if redis.call('LINDEX', queue_key, format_int(position)) ~= caller_entry then
    position = redis.call('LPOS', queue_key, caller_entry)
    index.departures = position and indexed - position or index.departures
  end
  return position
end

-- Finds the caller's entry by ticket, for calls whose request may differ from the queued one.
local function find_caller_entry()
  for _, entry in ipairs(redis.call('LRANGE', queue_key, '0', '-1')) do
    if entry:match('^%S+') == caller_ticket then
      return entry
    end
  end
  return caller_entry
end

-- A client that let a lease expire has probably crashed, and each of its waiters would block the
-- lock for HANDOFF_LEASE. A client that was only slow receives `gone` and queues again.
local function evict_expired_clients(state)
  if not state.expired_clients then
    return
  end
  for _, entry in ipairs(redis.call('LRANGE', queue_key, '0', '-1')) do
    if state.expired_clients[client_of(entry)] and parse_request(entry) then
      redis.call('LREM', queue_key, '1', entry)
    end
  end
  state.expired_clients = nil
end

-- Grants the lock to waiters in FIFO order until one does not fit. Returns the new head.
local function hand_off(state, head)
  local grants = {}
  while head and can_grant(state, head) and state.holder_count < MAX_HOLDERS do
    local waiter, channel = head, channel_of(head.ticket)
    redis.call('LPOP', queue_key)
    head = queue_head()

    if is_subscribed(channel) then
      local lease = math.min(waiter_timeout(waiter.lease), tonumber(waiter.lease))
      local token = issue_token(state, waiter)
      write_hold(state, waiter, lease, state.holds[waiter.ticket])
      grants[#grants + 1] = { channel = channel, ticket = waiter.ticket, token = token, lease = lease, follower = head }
    end
  end
  -- Waiters that are granted together do not contend with each other.
  for _, grant in ipairs(grants) do
    notify_granted(grant.channel, grant.ticket, grant.token, grant.lease, grants[#grants].follower)
  end
  return head
end

