--[[
  What an expired field of the hash means for the queue.

  A client that let a lease expire has probably crashed, and each of its waiters would block the lock
  for HANDOFF_LEASE. So they are evicted. One that was only slow receives `gone` and queues again.

  A fair waiter is evicted later:
    * The liveness lease of a fair head is followed by a grace period. After an outage, that lease has
      expired through no fault of the head, whose client may be about to reconnect. But a `try` that
      only the queue blocks evicts it at once, because it cannot wait.
    * The end of a grace period also evicts every other fair waiter that is disconnected, so that any
      number of crashed clients cost one period. While all permits are held, those waiters delay nobody
      and stay: they may be thousands that are still reconnecting, whose rejoins would overload the server.
    * Neither field counts if the request that finds it expired is a sign of life from its client.
      Nor does the liveness lease of a fair waiter that is no longer the head.
]]

-- `expired` lists the fields that a scan has deleted. `request` is the acquire that needed it, if any.
-- The helpers are local, so that a call in which nothing has expired does not define them.
local function evict_waiters(lock, expired, request)
  local caller, entries = request and request.ticket, queue_entries(lock)
  local head = entries[1] and parse_entry(entries[1])

  -- Returns what one expired field shows: 'nothing', 'late head', 'crash' or 'grace over'.
  local function verdict_on(field)
    if field.ticket == REJOIN_GRACE_FIELD then
      return 'nothing'
    elseif field.ticket:sub(-8) == ':0.grace' then
      return is_sign_of_life(caller, client_of(field.ticket), head) and 'nothing' or 'grace over'
    end
    local is_lease_of_fair_waiter = field.permits == '0' and is_fair(field.ticket)
    if not is_lease_of_fair_waiter then
      return 'crash'
    elseif not head or head.ticket ~= field.ticket then
      return 'nothing' -- an eviction has left it behind, and its client may have returned since
    elseif request and request.operation == 'try' and can_grant(lock.state, request) then
      return 'crash' -- a `try` cannot wait for a grace period
    end
    return head.ticket == caller and 'nothing' or 'late head'
  end

  local found, has_crashed = {}, {}
  for _, field in ipairs(expired) do
    local verdict = verdict_on(field)
    found[verdict] = true
    if verdict == 'crash' or verdict == 'grace over' then
      has_crashed[client_of(field.ticket)] = true
    end
  end

  local function entries_to_evict()
    local state, chosen = lock.state, {}
    local evicts_absent = found['grace over'] and head and state.used_permits < tonumber(size_for(state, head))
    for _, entry in ipairs(entries) do
      local is_evicted = has_crashed[client_of(entry)]
        or evicts_absent and is_fair(entry:match('^%S*')) and not is_present(lock, entry, caller)
      if is_evicted and parse_entry(entry) then
        chosen[#chosen + 1] = entry
      end
    end
    return chosen
  end

  local evicted = next(has_crashed) and entries_to_evict() or {}
  for i = 1, #evicted do
    dequeue(lock, evicted[i])
  end
  if found['late head'] and evicted[1] ~= entries[1] and not grace_of(lock, head.ticket) then
    stall(lock, head)
  end
end

-- Loads `lock.state` without the expired fields, unless an earlier request of the batch has.
local function load_state(lock, request)
  if not lock.state or lock.state.has_mixed_limits then
    local expired
    lock.state, expired = scan_hash(lock)
    if expired then
      evict_waiters(lock, expired, request)
    end
  end
  return lock.state
end

