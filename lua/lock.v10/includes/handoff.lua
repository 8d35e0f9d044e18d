--[[
  Passes free permits to the head of the queue.

  Messages:
    granted   to each waiter that receives the lock
    stalled   see grace.lua
]]

-- Grants the lock to waiters in FIFO order until one does not fit. Skips those of a disconnected
-- client, but stalls at a fair one. `caller` is the ticket of an acquire, if any.
--
-- Returns the new head, and its client's grace period if the queue has stalled for that.
local function hand_off(lock, head, token_floor, caller)
  local state, granted, is_contended, grace = lock.state, nil, false, nil
  if state.grace_periods[REJOIN_GRACE_FIELD] then
    return head
  end
  while head and can_grant(state, head) and state.holder_count < MAX_HOLDERS do
    local waiter = head
    local is_served = is_connected(lock.key, waiter.ticket)
    if (not is_served or next(state.grace_periods)) and is_fair(waiter.ticket) then
      is_served = is_served or is_present(lock, waiter.ticket, caller)
      grace = grace_of(lock, waiter.ticket) or not is_served and stall(lock, waiter)
      if grace then
        break
      end
    end
    head = waiter_at(lock, '1')

    if is_served then
      local lease = math.min(waiter_timeout(waiter), tonumber(waiter.lease))
      allow_writes(lock)
      local token = grant(lock, waiter, lease, token_floor)
      local message = 'granted ' .. waiter.ticket .. ' ' .. token .. ' ' .. format_int(lease)
      granted = granted or {}
      granted[#granted + 1] = { ticket = waiter.ticket, message = message }
      is_contended = head ~= false
    end
    redis.call('LPOP', lock.queue_key)
    lock.is_drained = not head
  end
  -- Waiters that are granted together do not contend with each other.
  for i = 1, granted and #granted or 0 do
    publish(lock.key, granted[i].ticket, granted[i].message .. (is_contended and ' 1' or ' 0'))
  end
  return head, grace
end

