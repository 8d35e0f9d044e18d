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
]]

-- `expired` lists the fields that a scan has deleted. `request` is the acquire that needed it, if any.
local function evict_waiters(lock, expired, request)
  local caller = request and request.ticket
  local can_wait = not (request and request.operation == 'try' and can_grant(lock.state, request))
  local entries, has_crashed, is_grace_over, late_head = queue_entries(lock), {}, false, nil
  local head = entries[1] and parse_entry(entries[1])
  for _, field in ipairs(expired) do
    local client = client_of(field.ticket)
    if field.ticket:sub(-8) == ':0.grace' then
      if field.ticket ~= REJOIN_GRACE_FIELD and not is_sign_of_life(caller, client, head) then
        has_crashed[client], is_grace_over = true, true
      end
    elseif field.permits == '0' and head and head.ticket == field.ticket and is_fair(head.ticket) and can_wait then
      late_head = head.ticket ~= caller and head
    else
      has_crashed[client] = true
    end
  end

  local evicts_absent = is_grace_over and head and lock.state.used_permits < tonumber(size_for(lock.state, head))
  for _, entry in ipairs(next(has_crashed) and entries or {}) do
    local client = client_of(entry)
    local is_evicted = has_crashed[client]
      or evicts_absent and is_fair(entry:match('^%S*')) and not is_present(lock, entry, caller)
    if is_evicted and parse_entry(entry) then
      dequeue(lock, entry)
      late_head = entry ~= entries[1] and late_head
    end
  end
  if late_head and not grace_of(lock, late_head.ticket) then
    stall(lock, late_head)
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

