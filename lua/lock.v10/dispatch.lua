--[[
  Runs each request that has no reply yet, in order. An operation is a function of a lock and a
  request, and returns its reply.

  Defining the general rules is a large part of a call's cost, and `renew`, `reclaim` and `all` do not
  need them. So lock_script.rs wraps their files in the function define_rules, which ends with exports.lua.
]]

-- The results of define_rules, once a request has needed them.
local operations, summarize_readers

local function operation_named(name)
  if name == 'renew' then
    return renew
  elseif name == 'reclaim' then
    return reclaim
  elseif not operations then
    operations, summarize_readers = define_rules()
  end
  return operations[name] or error('unknown operation ' .. name)
end

-- Returns what the requests of a batch share about one lock.
local function open_lock(batch, index)
  local key = KEYS[2 * index - 1]
  local hash = batch.deferred[key]
  return {
    key = key,
    queue_key = KEYS[2 * index],
    now_us = read_clock(batch),
    now_ms = math.floor(read_clock(batch) / 1000),
    hash = hash ~= true and hash, -- the current contents of the hash, if they have been read
    state = false, -- see includes/state.lua
    is_drained = false, -- see includes/queue.lua
    searches = 0, -- see queue_position
  }
end

local function read_request(start, offset)
  local ticket, terms = ARGV[offset == 0 and start + 1 or start + 3 + offset], ARGV[start + 2]
  local permits, limit, lease, owner = terms:match('^(%d+) (%d+) (%d+) (.*)$')
  return {
    operation = ARGV[start],
    ticket = ticket,
    permits = permits,
    limit = limit,
    lease = lease,
    owner = owner,
    token_floor = tonumber(ARGV[start + 3]),
    entry = ticket .. ' ' .. terms, -- its form in the queue
  }
end

-- In a batch, an error becomes the reply to its request alone.
local function run_isolated(operation, lock, request)
  local succeeded, result = pcall(operation, lock, request)
  if succeeded then
    return result
  end
  local message = tostring(type(result) == 'table' and result.err or result)
  -- The request may have stopped halfway. Redis raises OOM only before the first write.
  if this_call.has_written or not message:find('OOM') then
    lock.state, lock.hash = nil, nil
  end
  return 'error ' .. message
end

local function run_group(batch, start, first, last)
  local operation
  for index = first, last do
    if not batch.replies[index] then
      operation = operation or operation_named(ARGV[start])
      local key, request = KEYS[2 * index - 1], read_request(start, index - first)
      local lock = batch.locks[key] or open_lock(batch, index)
      batch.locks[key] = lock
      local reply = is_batch and run_isolated(operation, lock, request) or operation(lock, request)
      if pins and (reply == 'done' or reply == 'gone') then
        unpin_if_free(key, ARGV[start + 2], reply)
      end
      -- Only `reclaim` can tell a hold that has ended from one that a closed epoch has lost.
      batch.replies[index] = reply == 'gone' and operation ~= reclaim and is_closed(batch) and 'closed' or reply
    end
  end
end

if ARGV[1] == 'all' then
  local locks, requests = {}, {}
  for index = 1, #KEYS / 2 do
    locks[index], requests[index] = open_lock(this_call, index), read_request(1, index - 1)
  end
  return acquire_all(locks, requests)
end

this_call.locks = {}
for_each_group(run_group, this_call)
if summarize_readers then
  for _, lock in pairs(this_call.locks) do
    pcall(summarize_readers, lock) -- only saves work, so it must not fail the requests
  end
end
return is_batch and this_call.replies or this_call.replies[1]
