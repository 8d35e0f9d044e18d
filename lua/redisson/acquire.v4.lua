--[[
  acquire: the first attempt. It yields to existing waiters, even if the lock is free.
  queue:   the attempt after the caller has subscribed. A reader still yields to waiting writers.
  wait:    every later attempt.
  try:     a single attempt.
  enter:   a single attempt that succeeds only if the owner already holds the lock.

  Output:
    granted <token> 1
    queued <position>   (`queue` and `wait` only) always 0 unless the lock is fair
    busy                (the other operations)
    deadlock            the owner would have to wait for itself

  Fails with KIND if the owner mixes a plain and a read/write lock on one name.
]]

local is_read_write = kind == 'read' or kind == 'write'

local function count_holds_of_owner(state)
  local count = 0
  for _, hold in pairs(state.holds) do
    if hold.owner == caller_owner then
      count = count + 1
    end
  end
  return count
end

-- Decides whether a compatible request lets waiters go first. Otherwise the client that has just
-- released would always win the race, and readers would starve writers.
local function yield_to_waiters(state)
  if kind == 'fair' then
    local head = queue_head()
    if not head or head == caller_id then
      return false
    end
    start_claim_timeout(head)
    return true
  end
  if state.hold_count == 0 then
    return operation == 'acquire' and subscriber_count(is_read_write and rw_channel or mutex_channel) > 0
  end

  local writers = waiting_writers()
  if operation == 'wait' and writers == 'unresponsive' then
    -- No release will wake the other readers that have yielded.
    redis.call('PUBLISH', rw_channel, WAKE_ALL)
  end
  return (operation == 'acquire' or operation == 'queue') and writers == 'live'
end

local function grant(state, previous)
  local token = token_for_caller(state, previous)
  local id = previous and previous.id or caller_id .. (kind == 'write' and ':write' or '')
  local value = kind == 'read' and '1' or '-' .. token
  if kind == 'write' or (kind == 'read' and not state.mode) then
    write_hold(state, id, value, previous, 'mode', kind)
  else
    write_hold(state, id, value, previous)
  end
  if kind == 'fair' then
    leave_queue()
  end
  return granted(token)
end

local function acquire(state)
  if kind == 'fair' and is_queue_foreign() then
    reject_foreign_data()
  end
  if kind == 'fair' and deadline_of(caller_id) > 0 then
    allow_writes() -- a waiter keeps its position, and gets its turn
  end
  local previous = find_hold(state, caller_ticket)
  if previous then
    return grant(state, previous)
  end

  local owned_count = count_holds_of_owner(state)
  local is_compatible = owned_count == state.hold_count or (kind == 'read' and state.mode == 'read')
  if owned_count > 0 then
    if is_read_write ~= (state.mode ~= nil) then
      return redis.error_reply('KIND the owner holds this name as a different kind of lock')
    end
    return is_compatible and grant(state) or 'deadlock'
  end
  if operation ~= 'enter' and is_compatible and not yield_to_waiters(state) then
    return grant(state)
  end

  if operation ~= 'queue' and operation ~= 'wait' then
    return 'busy'
  end
  if kind == 'write' then
    refresh_writer_heartbeat()
  end
  return 'queued ' .. (kind == 'fair' and join_queue() or 0)
end

return acquire(lock_state)
