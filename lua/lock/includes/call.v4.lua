--[[
  What the shortcuts and the general rules share: constants, the arguments and the clock.
]]

-- The permit limit of every lock that is not a semaphore.
local ALL_PERMITS = '1000000000'
-- Fencing tokens reserved by one grant. The client assigns them to the tasks that share the hold.
local TOKENS_PER_GRANT = 64
-- The queue expires this many ms after the last request from a waiter.
local QUEUE_TTL = 45000
-- The hash outlives its last lease by QUEUE_TTL to HASH_TTL ms, so it never expires before the
-- queue. By then the server clock alone yields larger tokens than the stored one.
local HASH_TTL = 60000
-- Upper bound, in ms, on the first lease after a handoff. The new holder has to confirm the hold
-- within this time, so a crashed waiter cannot block the lock for a full lease.
local HANDOFF_LEASE = 5000

-- Visits each group with the index of its operation in ARGV, and those of its first and last request.
local function for_each_group(visit, batch)
  local start, first = 1, 1
  while ARGV[start] do
    local others = 0
    while (ARGV[start + 4 + others] or '') ~= '' do
      others = others + 1
    end
    visit(batch, start, first, first + others)
    start, first = start + others + 5, first + others + 1
  end
end

-- Returns the ticket of the request that is `offset` requests into its group.
local function ticket_at(start, offset)
  return ARGV[offset == 0 and start + 1 or start + 3 + offset]
end

-- Returns the server's time in microseconds, which is the same for a whole batch.
local function read_clock(batch)
  if not batch.now_us then
    local time = redis.call('TIME')
    batch.now_us = time[1] * 1000000 + time[2]
  end
  return batch.now_us
end

-- Tokens follow the clock, so they keep rising after the hash has expired or been lost.
local function min_token(now_us, token_floor)
  if token_floor < 0 then
    -- Redlock: issue the same token as another server, even if this clock is up to a second ahead.
    return math.max(now_us - 1000000, -token_floor)
  end
  return math.max(now_us, token_floor)
end

-- Formats in two halves, because %d is limited to 32 bits on some servers and %.0f is slow.
local function format_int(number)
  if number < 1e9 then
    return ('%d'):format(number)
  end
  local low = number % 1e9
  return ('%d%09d'):format((number - low) / 1e9, low)
end

-- The progress of this call. Functions receive it as `batch`.
local this_call = {
  replies = {}, -- by request index
  -- The locks with a request that no shortcut has answered. Their later requests are deferred too,
  -- which preserves the order. A key maps to the contents of its hash if those were read, or `true`.
  deferred = {},
  now_us = false,
}

