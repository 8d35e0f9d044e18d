--[[
  prepare   issues the number for the ticket of a `resize`
  resize    sets the size of the semaphore that clients declare with the request's limit
  size      reads that size

  A size has no lease that would undo a delayed request. So `resize` stores its ticket's number, and
  then only a higher one changes the size: the others count as applied and already replaced. The
  numbers follow the server's clock, which also orders a resize after one that is still in flight.
  The declared size is stored too, for a day.

  A size of zero is stored as a hold that leaves no permit, so that requests are queued
  instead of rejected. It exceeds the limit, because an exclusive hold would
  change the token that the other holders get for a repeated acquire.

  KEYS   the hash, the queue
  ARGV   operation, ticket, <new size> <declared limit> <lease ms> <owner>, token floor

  Replies:
    number <n>      (`prepare`)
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

-- Returns the number of the last resize, and the value that stores it.
local function last_resize(lock)
  local value = redis.call('HMGET', lock.key, SIZE_FIELD)[1]
  local stored = parse_hold(SIZE_FIELD, value)
  return stored and tonumber(stored.since) or -1, value
end

local function prepare_resize(lock)
  return 'number ' .. format_int(math.max(lock.now_us, last_resize(lock) + 1))
end

local function resize(lock, request)
  local DAY = 24 * 3600 * 1000
  -- Stands in for no expiry. The next write of a hold would put a TTL on a hash that has none.
  local CENTURY = 36500 * DAY

  local state = load_state(lock)
  if is_closed(this_call) then
    return 'closed'
  end
  -- A lock stores one size. Replacing that of another limit would lift it for the other clients.
  local override = state.resized or state.holds[PAUSE_TICKET]
  local limit = override and override.limit or conflicting_limit(state, request) or request.limit
  if limit ~= request.limit then
    hand_off(lock, queue_head(lock), request.token_floor)
    return 'limit ' .. limit
  end

  local number, last_number, last_value = request.ticket:match(':(%d+)'), last_resize(lock)
  allow_writes(lock)
  if tonumber(number) <= last_number then
    redis.call('HSET', lock.key, SIZE_FIELD, last_value) -- so that a retry also waits for the replicas
    hand_off(lock, queue_head(lock), request.token_floor)
    return 'size ' .. request.permits
  end

  local token = state.token == '0' and format_int(min_token(lock.now_us, request.token_floor)) or state.token
  local is_pause = request.permits == '0'
  local size = is_pause and limit or request.permits
  local lease = size == limit and DAY or CENTURY
  -- A pause covers the change of size, so that a failure halfway admits nobody.
  if is_pause then
    local pause = { ticket = PAUSE_TICKET, permits = format_int(limit + 1), limit = limit, owner = '' }
    write_hold(lock, token, pause, CENTURY)
    for ticket in pairs(state.holds) do
      if ticket ~= PAUSE_TICKET then
        notify(lock, 'wanted', ticket)
      end
    end
  end
  write_hold(lock, token, { ticket = SIZE_FIELD, permits = '0', limit = limit, since = number, owner = size }, lease)
  if override and not is_pause then
    delete_field(lock, PAUSE_TICKET)
    if not pins then
      redis.call('PEXPIRE', lock.key, format_int(lease + HASH_TTL)) -- outlasts every hold's lease
    end
  end
  lock.state, lock.hash = nil, nil
  load_state(lock)
  hand_off(lock, queue_head(lock), request.token_floor)
  return 'size ' .. request.permits
end

