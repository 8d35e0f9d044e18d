--[[
  What the acquires and releases of the fast path share.
]]

-- Each function adds about 1% to the cost of a lone request, which therefore defines only its own.
local is_release = ARGV[1] == 'free' or ARGV[1] == 'release' or ARGV[1] == 'finish'

-- Returns whether any request from `first` to `last` has a hash (`offset` is -1) or a queue (0).
local function any_exists(first, last, offset)
  local KEYS, unpack = KEYS, table.unpack or unpack -- luacheck: ignore
  local keys = { unpack(KEYS, first, last) } -- only to allocate it at once
  for index = first, last do
    keys[index - first + 1] = KEYS[2 * index + offset]
  end
  return redis.call('EXISTS', unpack(keys)) > 0
end

-- Returns the fields and values of a hash, with the token first, and that token as a number. The
-- token is missing unless the hash is a lock's. Returns nothing for a reader among many others,
-- because the general rules then use their summary instead.
local function read_hash(batch, key, is_read)
  if is_read and redis.call('HMGET', key, 'readers:0')[1] then
    return
  end
  local hash = batch.lone_read ~= true and batch.lone_read or redis.call('HGETALL', key)
  -- A long field or value makes the order arbitrary.
  for i = 1, #hash, 2 do
    if hash[i] == 'token' then
      hash[1], hash[2], hash[i], hash[i + 1] = hash[i], hash[i + 1], hash[1], hash[2]
      return hash, #hash[2] == 16 and tonumber(hash[2])
    end
  end
  return hash
end

