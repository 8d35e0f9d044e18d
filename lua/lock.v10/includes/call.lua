--[[
  What the fast path and the general rules share.
]]

-- Visits each group with the index of its operation in ARGV, and those of its first and last request.
-- The first ticket is ARGV[start + 1], and the others follow from ARGV[start + 4].
local function for_each_group(visit, batch)
  local ARGV, start, first = ARGV, 1, 1
  while ARGV[start] do
    local stop = start + 4
    while (ARGV[stop] or '') ~= '' do
      stop = stop + 1
    end
    local last = first + stop - start - 4
    visit(batch, start, first, last)
    start, first = stop + 1, last + 1
  end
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
  -- The locks with a request that the fast path has not answered. Their later requests are deferred
  -- too, which preserves the order. A key maps to the contents of its hash if read, or to `true`.
  deferred = {},
  now_us = false,
  has_written = false, -- see allow_writes
  lone_read = false, -- see fast/lone.lua
}

-- Returns whether a missing hash or hold may have been lost, and may yet be reclaimed. See epoch.lua.
local function is_closed(batch)
  if batch.is_closed == nil then
    batch.is_closed = epoch:byte(2) == 99 or #epoch > 20 and not redis.pcall('HMGET', epoch:sub(21), 'open')[1]
  end
  return batch.is_closed
end

