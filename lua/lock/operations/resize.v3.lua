--[[
  resize   sets the size of the semaphore that clients declare with the request's limit
  size     reads that size

  A size of zero is stored as a hold that leaves no permit, which makes every version of the script
  queue requests instead of rejecting them. It exceeds the limit, because an exclusive hold would
  change the token that the other holders get for a repeated acquire.

  KEYS   the hash, the queue
  ARGV   operation, ticket, <new size> <declared limit> <lease ms> <owner>, token floor

  Replies:
    size <permits>
    limit <limit>   the semaphore is resized or held under this other limit (`resize`)

  Messages:
    granted   to each waiter that fits into a larger size
    wanted    to each holder when the size becomes zero, which stops local handoff
]]

local function read_size(lock, request)
  local state = load_state(lock)
  hand_off(lock, queue_head(lock), request.token_floor)
  local pause = state.holds[PAUSE_TICKET]
  return 'size ' .. (pause and pause.limit == request.limit and '0' or size_for(state, request))
end

local function resize(lock, request)
  local DAY = 24 * 3600 * 1000
  -- Stands in for no expiry. Every version of the script would put a TTL on a hash that has none.
  local CENTURY = 36500 * DAY

  local state = load_state(lock)
  -- A lock stores one size. Replacing that of another limit would lift it for the other clients.
  local override = state.resized or state.holds[PAUSE_TICKET]
  local limit = override and override.limit or conflicting_limit(state, request) or request.limit
  if limit ~= request.limit then
    hand_off(lock, queue_head(lock), request.token_floor)
    return 'limit ' .. limit
  end

  if override then
    delete_field(lock, SIZE_FIELD)
    delete_field(lock, PAUSE_TICKET)
    state.resized = nil
    redis.call('PEXPIRE', lock.key, format_int(DAY + HASH_TTL)) -- outlasts every lease
    state = load_state(lock) -- scans again if the holds had mixed limits
  end
  if request.permits ~= limit then
    local token = state.token == '0' and format_int(min_token(lock.now_us, request.token_floor)) or state.token
    if request.permits == '0' then
      local pause = { ticket = PAUSE_TICKET, permits = format_int(limit + 1), limit = limit, owner = '' }
      write_hold(lock, token, pause, CENTURY)
      for ticket in pairs(state.holds) do
        notify(lock, 'wanted', ticket)
      end
      lock.state = nil
      load_state(lock)
    else
      local value = ('%.0f 0/%s %.0f %s'):format(lock.now_ms + CENTURY, limit, lock.now_ms, request.permits)
      redis.call('HSET', lock.key, 'token', token, SIZE_FIELD, value)
      redis.call('PEXPIRE', lock.key, format_int(CENTURY))
      state.token, state.resized = token, { limit = limit, size = request.permits }
    end
  end
  hand_off(lock, queue_head(lock), request.token_floor)
  return 'size ' .. request.permits
end

