--[[
  acquire: grants the request or queues it. A waiter repeats the call as its periodic recheck, and
           to confirm a handoff.
  wait:    like `acquire`, from a waiter whose next recheck is up to 11 s away.
  try:     never queues.
  enter:   never queues, and succeeds only if the owner already holds the lock.

  Output:
    granted <token> <contended>
    queued <position>   the number of waiters ahead (`acquire` only)
    busy                (`try` and `enter` only)
    deadlock            the owner holds permits and would have to wait for more
    limit <limit>       the holders of this semaphore use a different permit limit
    size <permits>      the semaphore has been resized below the requested permits
    full <holders>      the request fits, but the lock has MAX_HOLDERS holds

  Events:
    wanted    to the holders if the caller is the first waiter, and to a queue head under check
    granted   to each waiter that receives the permits of an expired hold
    gone      for each expired hold
]]

local function grant_to_caller(state, request, head)
  local previous = state.holds[request.ticket]
  if not previous and state.holder_count >= MAX_HOLDERS then
    return 'full ' .. MAX_HOLDERS
  end
  local token = issue_token(state, request)
  -- Delete first: at maxmemory, a script may write only if its first write needs no memory.
  if previous then
    delete_field(request.ticket)
  else
    redis.call('LREM', queue_key, '1', head and find_caller_entry() or caller_entry)
  end
  write_hold(state, request, request.lease, previous)
  return 'granted ' .. token .. (head and redis.call('EXISTS', queue_key) == 1 and ' 1' or ' 0')
end

-- A crashed writer at the head would block the readers behind it for as long as others read. So the
-- head gets a liveness lease, which only its own client's rechecks extend.
local function write_liveness_lease(state, head)
  local liveness = { ticket = head.ticket, permits = '0', limit = ALL_PERMITS, owner = '' }
  local is_own = head.ticket == caller_ticket
  local lease = is_own and operation == 'wait' and RELAXED_LIVENESS_LEASE or waiter_timeout(head.lease)
  write_hold(state, liveness, lease, state.holds[head.ticket])
  if not is_own then
    -- If a delayed call left the head behind, its client does not know the ticket and revokes it.
    notify('wanted', head.ticket)
  end
end

-- Appends the caller to the queue unless it is already waiting.
local function enqueue(state, head, head_has_lease)
  local position = caller_position()
  local is_recheck = position ~= false
  if not is_recheck then
    position = redis.call('RPUSH', queue_key, caller_entry) - 1
    -- The ticket may have a liveness lease left from an earlier time at the head.
    if state.liveness_leases[caller_ticket] then
      delete_field(caller_ticket)
    end
  end
  extend_queue_ttl()

  local owns_head = is_recheck and client_of(head.ticket) == client_of(caller_ticket)
  if is_recheck and (owns_head or not head_has_lease) then
    write_liveness_lease(state, head)
  end

  if position == 0 then
    for ticket in pairs(state.holds) do
      notify('wanted', ticket)
    end
  end
  return 'queued ' .. format_int(position)
end

local function acquire(request)
  local state = load_state()
  local head_has_lease = next(state.liveness_leases) ~= nil
  evict_expired_clients(state)
  local head = hand_off(state, queue_head())

  local is_reentry = permits_of_owner(state, request) ~= nil
  if operation == 'enter' and not is_reentry then
    return 'busy'
  end

  -- The fairness rule: only a re-entering owner bypasses waiters, or it would wait for itself.
  local is_next = is_reentry or not head
  if state.holds[request.ticket] or (is_next and can_grant(state, request)) then
    return grant_to_caller(state, request, head)
  end
  if is_reentry then
    return 'deadlock'
  end

  local both_are_semaphores = state.limit ~= ALL_PERMITS and request.limit ~= ALL_PERMITS
  if state.used_permits > 0 and both_are_semaphores and state.limit ~= request.limit then
    return 'limit ' .. state.limit
  end
  if state.resized and tonumber(request.permits) > tonumber(size_for(state, request)) then
    return 'size ' .. state.resized.size
  end
  -- A request that only the queue blocks may never recheck, so it checks on the head at once.
  if head and not head_has_lease and not state.holds[head.ticket] and can_grant(state, request) then
    redis.call('HDEL', lock_key, head.ticket) -- allows the next write at maxmemory
    write_liveness_lease(state, head)
    head_has_lease = true
  end
  if operation == 'try' then
    return 'busy'
  end
  return enqueue(state, head, head_has_lease)
end

