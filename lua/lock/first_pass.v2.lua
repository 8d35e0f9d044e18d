--[[
  The first pass runs the requests that have a fast path, and defers the others to
  second_pass.v2.lua. Once a lock has a deferred request, its later requests are deferred too, which
  preserves their order.
]]

local tickets, replies = {}, {} -- by request index
local deferred_locks, deferred_by_key = {}, {}

-- Runs the current request. In a batch, an error becomes the reply to that request alone.
local function run_isolated(handler)
  if not is_batch then
    return handler()
  end
  local succeeded, result = pcall(handler)
  if succeeded then
    return result
  end
  return 'error ' .. tostring(type(result) == 'table' and result.err or result)
end

local function has_waiters()
  -- One command usually answers for the whole group, because releases create no queues.
  if group.last > group.first and not group.queue_count then
    local queues = {}
    for index = group.first, group.last do
      queues[index - group.first + 1] = KEYS[2 * index]
    end
    group.queue_count = redis.call('EXISTS', (table.unpack or unpack)(queues)) -- luacheck: ignore
  end
  return group.queue_count ~= 0 and redis.call('EXISTS', queue_key) == 1
end

-- Returns the reply to the current request, or nil if no fast path applies.
local function try_fast_paths()
  if operation == 'renew' or operation == 'keep' then
    return renew()
  elseif not is_batch then
    return nil -- a lone request has tried the others where they are defined
  elseif operation == 'acquire' or operation == 'try' or operation == 'wait' then
    return fast_acquire() or (#KEYS < 2 * MIN_REQUESTS_TO_INDEX and fast_enqueue())
  elseif operation == 'release' and has_waiters() then
    return fast_hand_off()
  elseif operation == 'release' then
    return fast_release()
  end
end

local cursor = 1 -- in ARGV
while ARGV[cursor] do
  operation = ARGV[cursor]
  local first = #tickets + 1
  local last = first
  local request, token_floor = ARGV[cursor + 2], ARGV[cursor + 3]
  tickets[first] = ARGV[cursor + 1]
  cursor = cursor + 4
  while (ARGV[cursor] or GROUP_SEPARATOR) ~= GROUP_SEPARATOR do
    last = last + 1
    tickets[last] = ARGV[cursor]
    cursor = cursor + 1
  end
  cursor = cursor + 1
  group = { operation = operation, request = request, token_floor = token_floor, first = first, last = last }

  for index = first, last do
    lock_key, queue_key, caller_ticket = KEYS[2 * index - 1], KEYS[2 * index], tickets[index]
    local lock = deferred_by_key[lock_key]
    if lock == nil then
      replies[index] = run_isolated(try_fast_paths)
    end
    if not replies[index] then
      if not lock then
        lock = { key = lock_key, queue_key = queue_key, prefetched_hash = lock_hash, requests = {} }
        deferred_by_key[lock_key] = lock
        deferred_locks[#deferred_locks + 1] = lock
      end
      lock.requests[#lock.requests + 1] = { index = index, group = group }
    end
    lock_hash = nil
  end
end

if #deferred_locks == 0 then
  return is_batch and replies or replies[1]
end

read_clock()
-- The current element of deferred_locks, and the current request in the form of a queue entry.
local current_lock, caller_entry

