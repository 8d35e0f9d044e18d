--[[
  A lock's holds in memory, as `lock.state`. The requests of a batch share it, so they scan the hash
  once. add_hold and delete_field change both the hash and the state.
]]

-- Adds a hold to the totals (`sign` is 1) or subtracts it (-1).
local function count_hold(state, hold, sign)
  local owner, permits = owner_of(hold), sign * hold.permits
  local owned = (state.permits_by_owner[owner] or 0) + permits
  state.permits_by_owner[owner] = owned > 0 and owned or nil
  state.used_permits = state.used_permits + permits
  state.holder_count = state.holder_count + sign
  state.exclusive_count = state.exclusive_count + (hold.permits == hold.limit and sign or 0)
  if hold.permits == ALL_PERMITS then
    local count = (state.exclusive_by_owner[owner] or 0) + sign
    state.exclusive_by_owner[owner] = count > 0 and count or nil
  end
end

-- Records a hold, liveness lease or grace period that is in the hash.
local function remember(state, hold)
  if hold.permits == '0' then
    local fields = hold.ticket:sub(-8) == ':0.grace' and state.grace_periods or state.liveness_leases
    fields[hold.ticket] = hold
    return
  end
  -- One owner can mix limits. That of a pause prevails, or else the smallest. Which one remains
  -- after a release takes another scan to tell.
  local limit = hold.limit
  if state.holder_count > 0 and state.limit ~= limit then
    state.has_mixed_limits = true
    if state.holds[PAUSE_TICKET] or (hold.ticket ~= PAUSE_TICKET and tonumber(state.limit) < tonumber(limit)) then
      limit = state.limit
    end
  end
  state.holds[hold.ticket], state.limit = hold, limit
  count_hold(state, hold, 1)
end

local function forget(state, ticket)
  if state.holds[ticket] then
    count_hold(state, state.holds[ticket], -1)
    state.holds[ticket] = nil
  elseif state.liveness_leases[ticket] then
    state.liveness_leases[ticket] = nil
  elseif state.grace_periods[ticket] then
    state.grace_periods[ticket] = nil
  end
end

-- Turns a request into a hold or liveness lease, which replaces any that the ticket has.
local function add_hold(lock, request, lease)
  local state = lock.state
  write_hold(lock, state.token, request, lease, state.holds[request.ticket])
  forget(state, request.ticket)
  remember(state, request)
end

-- Deletes a ticket's hold or liveness lease, and returns whether it existed.
local function delete_field(lock, ticket)
  local count = redis.call('HDEL', lock.key, ticket)
  this_call.has_written = true
  if count == 0 then
    return false
  end
  lock.hash = nil
  if lock.state then
    forget(lock.state, ticket)
  end
  return true
end

-- Scans the hash, and deletes the fields that have expired. Returns the state, and a list of
-- those fields, if any.
local function scan_hash(lock)
  local state = {
    token = '0',
    holds = {}, -- by ticket
    holder_count = 0,
    exclusive_count = 0, -- the holds that have all permits
    used_permits = 0,
    permits_by_owner = {},
    exclusive_by_owner = {}, -- the number of holds with ALL_PERMITS
    limit = false, -- the permit limit of the current holders
    liveness_leases = {}, -- by ticket
    grace_periods = {}, -- by field
    size_expires_at = 0,
  }
  local hash = lock.hash or redis.call('HGETALL', lock.key)
  lock.hash = nil
  local expired, has_foreign_field
  for i = 1, #hash, 2 do
    local field, value = hash[i], hash[i + 1]
    local hold = field ~= 'token' and field:find('^[^ :]+:%d') and parse_hold(field, value)
    if field == 'token' then
      state.token = value
    elseif not hold then
      has_foreign_field = true
    elseif field == SUMMARY_FIELD then
      redis.call('HDEL', lock.key, field)
    elseif hold.expires_at <= lock.now_ms then
      redis.call('HDEL', lock.key, field)
      expired = expired or {}
      expired[#expired + 1] = hold
      notify(lock, 'gone', field)
    elseif field == SIZE_FIELD then
      state.size_expires_at = hold.expires_at
      state.resized = hold.owner ~= hold.limit and { limit = hold.limit, size = hold.owner }
    else
      if is_unconfirmed(lock, hold) then
        hold.owner, state.has_unconfirmed_hold = '', true
      end
      remember(state, hold)
    end
  end
  if has_foreign_field or (#hash > 0 and not is_token(state.token, lock.now_us)) then
    reject_foreign_data()
  end
  return state, expired
end

