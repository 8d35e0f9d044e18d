--[[
  The hash of holds, KEYS[1]. Its TTL is the lease that all holds share.

    mode   read | write, only in a read/write lock
    <id>   Java: the number of entries. lockwright: 1 for a reader, otherwise the negated fencing
           token, because Java loops from 1 up to this value

  Each entry of a reader also has a key whose TTL is its own lease.
]]

local function lease_key(id, entry)
  return tagged_key .. ':' .. id .. ':rwlock_timeout:' .. entry
end

-- Returns the remaining lease of a reader in ms, or 0 if it has expired.
local function reader_lease(hold)
  local remaining = 0
  for entry = 1, tonumber(hold.value) do
    remaining = math.max(remaining, redis.call('PTTL', lease_key(hold.id, entry)))
  end
  return remaining
end

local function remove_hold(state, hold)
  redis.call('HDEL', lock_key, hold.id)
  if state.mode and not hold.is_writer then
    redis.call('DEL', lease_key(hold.id, 1))
  end
  state.holds[hold.id] = nil
  state.hold_count = state.hold_count - 1
end

-- Live readers keep extending the hash, so a crashed one has to be removed explicitly. Java's
-- readers are judged only on release, as Redisson does.
local function remove_expired_readers(state)
  for _, hold in pairs(state.holds) do
    if not hold.is_java and hold.value == '1' and reader_lease(hold) == 0 then
      remove_hold(state, hold)
    end
  end
  if state.hold_count == 0 then
    redis.call('DEL', lock_key)
    state.mode = nil
  end
end

local function load_state()
  local state = { mode = nil, holds = {}, hold_count = 0 }
  local hash = redis.call('HGETALL', lock_key)
  for i = 1, #hash, 2 do
    local field, value = hash[i], hash[i + 1]
    if field == 'mode' and (value == 'read' or value == 'write') and #hash > 2 then
      state.mode = value
    else
      local hold = value:find('^%-?%d+$') and parse_id(field) or reject_foreign_data()
      hold.value, hold.token = value, value:match('^%-(%d+)$')
      state.holds[field] = hold
      state.hold_count = state.hold_count + 1
    end
  end
  return state
end

-- A caller cannot know the other readers in advance. If the server enforces declared keys and a
-- reader's lease key is missing, returns `declare` and the keys to repeat the call with.
local function request_declarations(state)
  local is_declared, reply, missing = {}, { 'declare' }, nil
  for _, key in ipairs(KEYS) do
    is_declared[key] = true
  end
  for _, hold in pairs(state.holds) do
    for entry = 1, hold.is_writer and 0 or tonumber(hold.value) do
      local key = lease_key(hold.id, entry)
      reply[#reply + 1] = key
      missing = not is_declared[key] and key or missing
    end
  end
  local access = missing and redis.pcall('PTTL', missing)
  return type(access) == 'table' and access.err:find('undeclared') and reply
end

local lock_state = load_state()
if lock_state.mode then
  local declarations = request_declarations(lock_state)
  if declarations then
    return declarations
  end
  remove_expired_readers(lock_state)
end

local function find_hold(state, ticket)
  for _, hold in pairs(state.holds) do
    if hold.ticket == ticket then
      return hold
    end
  end
end

-- Starts the lease of a hold in the hash. `previous` is the hold that it replaces, if any.
local function start_lease(state, previous)
  local is_only_hold = state.hold_count == (previous and 1 or 0)
  local ttl = is_only_hold and lease or math.max(lease, redis.call('PTTL', lock_key))
  redis.call('PEXPIRE', lock_key, ttl)
end

-- Stores a hold and starts its lease. Further arguments are a field and value to store with it.
local function write_hold(state, id, value, previous, ...)
  if previous then
    allow_writes()
  end
  if value == '1' then
    redis.call('SET', lease_key(id, 1), 1, 'PX', lease)
  end
  redis.call('HSET', lock_key, id, value, ...)
  start_lease(state, previous)
end

-- Returns the token of the caller's or its owner's exclusive hold, or else a new one from the clock.
local function token_for_caller(state, own_hold)
  for _, hold in pairs(state.holds) do
    if hold.token and (hold == own_hold or hold.owner == caller_owner) then
      return hold.token
    end
  end
  return ('%.0f'):format(now_us)
end

-- Every grant counts as contended, because waiters do not notify holders.
local function granted(token)
  return 'granted ' .. token .. ' 1'
end

