--[[
  Returns a fair waiter to its position, after it was evicted or the server has lost its entry.

  A ticket's number is the time of its attempt, so the queue is in ascending order as far as the
  clients' clocks agree. A newcomer always joins at the tail, so no clock can favor one.

  A waiter that returns to an empty queue, or to a free lock, cannot know who else is missing. So it
  starts a grace period in which they can return, as the field `rejoin:0.grace`.

  That period stops every request, including those that would fit beside a reader or a job of a pool.
  So such a waiter starts it only if the hash is missing too, which shows that the server has lost data.

  Holders restore the hash before waiters may return, and a snapshot restores a part of the queue. So just
  after a loss that its client has witnessed, any waiter that returns starts the period.
]]

local MAX_SCANNED_LENGTH = 64

local function may_rejoin(request)
  return request.operation == 'rejoin' or request.operation == 'rejoin_wait'
end

-- Inserts an entry that is not in the queue, and returns its position.
local function restore_position(lock, request)
  -- Finds the first entry with a higher number. A short queue is scanned. A long one gets a binary search
  -- whose range grows from the head, where an evicted waiter belongs. Only that search can be misled by
  -- entries that are out of order, such as those of a client whose clock is wrong.
  local number, low, high, follower = tonumber(request.ticket:match(':(%d+)')), 0, 1e9, false
  local is_long = not lock.is_drained and redis.call('LINDEX', lock.queue_key, format_int(MAX_SCANNED_LENGTH))
  while low < high and not lock.is_drained do
    local middle = is_long and math.min(2 * low, math.floor((low + high) / 2)) or low
    local entry = redis.call('LINDEX', lock.queue_key, format_int(middle))
    if entry and tonumber(entry:match(':(%d+)') or 0) <= number then
      low = middle + 1
    else
      high, follower = middle, entry
    end
  end

  local may_pass_others = low == 0 and (not follower or can_grant(lock.state, request))
  local may_pause = request.permits == request.limit or lock.state.token == '0'
  local follows_loss = epoch:byte(2) == 108 and lock.now_us < epoch:sub(4, 19) + (GATE + GRACE_PERIOD) * 1000
  if (follows_loss or may_pass_others and may_pause) and not lock.state.grace_periods[REJOIN_GRACE_FIELD] then
    request_recheck(lock, request.ticket, start_grace(lock, REJOIN_GRACE_FIELD, request))
  end
  allow_writes(lock)
  -- If the ACL denies LINSERT, the waiter joins at the tail.
  local is_inserted = follower and tonumber(redis.pcall('LINSERT', lock.queue_key, 'BEFORE', follower, request.entry))
  local position = enqueue(lock, request, is_inserted and low)

  -- Only the head may have a liveness lease.
  for ticket in pairs(lock.state.liveness_leases) do
    if position == 0 or ticket == request.ticket then
      delete_field(lock, ticket)
    end
  end
  return position
end

