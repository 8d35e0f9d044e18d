--[[
  release: removes the ticket's hold or queue entry. It also removes the ticket's kept hold, which
           exists if the caller never received the reply to `keep`.
  end:     revokes a hold on behalf of its client. It needs only the ticket.

  Output:
    done | gone

  Events:
    WAKE_ONE              on the lock's channel and to the queue head, once the lock is free
    WAKE_ALL              on the read/write channel, once the last writer has left
    gone <ticket> <key>   to the client of a revoked hold
]]

-- Fits the mode and TTL of a read/write lock to its remaining holds. Returns whether any is live.
local function retain_live_holds(state)
  local longest_lease = 0
  for _, hold in pairs(state.holds) do
    if hold.is_writer then
      return true
    end
    longest_lease = math.max(longest_lease, reader_lease(hold))
  end
  if longest_lease == 0 then
    return false
  end
  redis.call('PEXPIRE', lock_key, longest_lease)
  if state.mode == 'write' then
    redis.call('HSET', lock_key, 'mode', 'read')
    redis.call('PUBLISH', rw_channel, WAKE_ALL)
  end
  return true
end

local function free_lock(state)
  redis.call('DEL', lock_key)
  if state.mode == 'write' then
    redis.call('PUBLISH', rw_channel, WAKE_ALL)
  end
  redis.call('PUBLISH', state.mode and rw_channel or mutex_channel, WAKE_ONE)
end

local function release(state)
  local is_revoke = operation == 'end'
  local hold = find_hold(state, caller_ticket) or (not is_revoke and find_hold(state, kept_ticket))
  local is_free = state.hold_count == 0
  if hold then
    remove_hold(state, hold)
    if is_revoke then
      redis.call('PUBLISH', client_channel_prefix .. hold.client, 'gone ' .. hold.ticket .. ' ' .. lock_key)
    end
    is_free = state.hold_count == 0 or (state.mode and not retain_live_holds(state))
  end

  local has_queue = redis.call('EXISTS', queue_key) == 1 and not is_queue_foreign()
  local was_waiting = has_queue and leave_queue()
  if is_free and (hold or was_waiting) then
    free_lock(state)
    local head = has_queue and queue_head()
    if head then
      wake_waiter(head)
    end
  end
  return hold and 'done' or 'gone'
end

if operation == 'release' or operation == 'end' then
  return release(lock_state)
end

