--[[
  Lets a reader join or leave any number of others without a scan of the hash.

  A scan that finds many holds, all of them reads, leaves a summary in the field `readers:0`:

    0 0 0 <token> <holds> <first expiry ms>

  It is valid while the lock has that token and no lease has reached its end. Every version of the
  script scans before it grants anything but a read, and every scan deletes the summary: earlier
  versions take it for an expired ticket. So while it exists, the lock has no holder but readers.

  A release without waiters may not update `holds`, which is then too high. The first waiter scans,
  so the count is right when it decides whether a release can lead to a handoff.
]]

-- Fewer holds are scanned, which costs about as much as maintaining a summary.
local MIN_SUMMARIZED = 8

local function write_summary(lock, token, holds, first_expiry)
  local value = '0 0 0 ' .. token .. ' ' .. format_int(holds) .. ' ' .. format_int(first_expiry)
  redis.call('HSET', lock.key, SUMMARY_FIELD, value)
end

-- Returns the valid summary, if the request is a read and the batch has not read the whole hash.
-- `own` is the value of the request's field.
local function read_summary(lock, request)
  if lock.state or lock.hash or request.permits ~= '1' or request.limit ~= ALL_PERMITS then
    return nil
  end
  local fields = redis.call('HMGET', lock.key, 'token', SUMMARY_FIELD, request.ticket)
  local token, holds, first_expiry = (fields[2] or ''):match('^0 0 0 (%d+) (%d+) (%d+)$')
  holds, first_expiry = tonumber(holds), tonumber(first_expiry)
  if token and token == fields[1] and first_expiry > lock.now_ms and holds < MAX_HOLDERS then
    return { token = token, holds = holds, first_expiry = first_expiry, own = fields[3] }
  end
end

-- Grants a new reader, or queues it behind a waiter that a scan has already blocked and put under a
-- liveness lease. Returns the reply, or nil if the request needs a scan.
local function join_readers(lock, request)
  local summary = request.operation ~= 'enter' and read_summary(lock, request)
  if not summary or summary.own then
    return nil
  end
  local head = queue_head(lock)
  if not head then
    allow_writes(lock)
    write_summary(lock, summary.token, summary.holds + 1, math.min(summary.first_expiry, lock.now_ms + request.lease))
    write_hold(lock, summary.token, request, request.lease)
    return 'granted ' .. format_int(summary.token + TOKENS_PER_GRANT - 1) .. ' 0'
  end
  -- An owner may be among the readers, and would then bypass the queue.
  local must_wait = request.owner == '' and redis.call('HMGET', lock.key, head.ticket)[1]
  if must_wait and request.operation == 'try' then
    return 'busy'
  elseif must_wait and not queue_position(lock, request.entry) then
    return 'queued ' .. format_int(enqueue(lock, request, false))
  end
end

-- Releases a read hold if so many others remain that no waiter can follow. Returns whether it did.
local function leave_readers(lock, request)
  local summary = read_summary(lock, request)
  if not (summary and summary.holds > MIN_SUMMARIZED and if_live(lock, parse_hold(request.ticket, summary.own))) then
    return false
  end
  local removed = redis.call('HDEL', lock.key, request.ticket, kept_ticket(request.ticket))
  write_summary(lock, summary.token, summary.holds - removed, summary.first_expiry)
  return true
end

-- Leaves a summary for later calls, if this call has scanned the hash and found many readers.
local function summarize_readers(lock)
  local state = lock.state
  local has_many = state and state.holder_count >= MIN_SUMMARIZED and not state.has_mixed_limits
    and not next(state.grace_periods) -- an acquire has to find its own
  if not (has_many and state.limit == ALL_PERMITS and state.used_permits == state.holder_count) then
    return
  end
  local first_expiry = math.huge
  for _, fields in ipairs({ state.holds, state.liveness_leases }) do
    for _, hold in pairs(fields) do
      first_expiry = math.min(first_expiry, hold.expires_at)
    end
  end
  allow_writes(lock)
  write_summary(lock, state.token, state.holder_count, first_expiry)
end

