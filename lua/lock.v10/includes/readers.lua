--[[
  Lets a reader join, wait beside or leave any number of others without a scan of the hash.

  A scan that finds many holds, all of them reads, leaves a summary in the field `readers:0`:

    0 0 0 <token> <holds> <first expiry ms>

  It is valid while the lock has that token. The script scans before it grants anything but a read,
  and every scan deletes the summary. So while it exists, the lock has no holder but readers.

  A release without waiters may not update `holds`, which is then too high. The first waiter scans,
  so the count is right when it decides whether a release can lead to a handoff.

  After its first expiry, a summary is overdue: that hold has either been renewed or expired. An
  expired read is in no reader's way, so it stays until one of these requests scans:
    * Any acquire of a writer, and any recheck by the client at the head of the queue.
    * A release or revocation of a hold while others wait, as it may have been the last live one.
    * A sample of all other requests, which frees the memory of a lock that nobody writes.
]]

-- Fewer holds are scanned, which costs about as much as maintaining a summary.
local MIN_SUMMARIZED = 8
-- The sample is so small that a request scans this many holds on average.
local SWEPT_PER_REQUEST = 2

local function write_summary(lock, token, holds, first_expiry)
  local value = '0 0 0 ' .. token .. ' ' .. format_int(holds) .. ' ' .. format_int(first_expiry)
  redis.call('HSET', lock.key, SUMMARY_FIELD, value)
end

-- Samples by a Fibonacci hash of the ticket's number. A counter or the clock would pick the same
-- moment for all keys of a cache, and one client would scan them all.
local function is_sampled(ticket, holds)
  local fraction = (ticket:match(':(%d+)') or 0) % 1000003 * 0.6180339887 % 1
  return fraction * holds < SWEPT_PER_REQUEST
end

-- Returns the valid summary, if the request may use it and the batch has not read the whole hash.
-- `own` is the ticket's live hold. A ticket with any other field needs a scan.
local function read_summary(lock, request)
  local is_read = request.permits == '1' and request.limit == ALL_PERMITS
  if lock.state or lock.hash or not (is_read or request.operation == 'end') then
    return nil
  end
  local fields = redis.call('HMGET', lock.key, 'token', SUMMARY_FIELD, request.ticket)
  local token, holds, first_expiry = (fields[2] or ''):match('^0 0 0 (%d+) (%d+) (%d+)$')
  holds, first_expiry = tonumber(holds), tonumber(first_expiry)
  if not token or token ~= fields[1] or holds >= MAX_HOLDERS then
    return nil
  end
  local own = fields[3] and if_live(lock, parse_hold(request.ticket, fields[3]))
  local is_overdue = first_expiry <= lock.now_ms
  if (fields[3] and not own) or (is_overdue and is_sampled(request.ticket, holds)) then
    return nil
  end
  return { token = token, holds = holds, first_expiry = first_expiry, is_overdue = is_overdue, own = own }
end

-- Stores a new hold or liveness lease, and accounts for it in the summary.
local function add_summarized(lock, summary, hold, lease)
  allow_writes(lock)
  write_summary(lock, summary.token, summary.holds + hold.permits, math.min(summary.first_expiry, lock.now_ms + lease))
  write_hold(lock, summary.token, hold, lease)
end

-- Answers a reader that has to wait for `head`. Returns nil if the request needs a scan.
local function wait_behind(lock, request, summary, head)
  local position = request.operation ~= 'try' and queue_position(lock, request.entry)
  if position and client_of(head.ticket) == client_of(request.ticket) then
    return nil -- extends the head's liveness lease
  elseif not position and may_rejoin(request) then
    return nil
  end
  local liveness = parse_hold(head.ticket, redis.call('HMGET', lock.key, head.ticket)[1])
  if not liveness and not summary.is_overdue then
    add_summarized(lock, summary, liveness_lease_of(head), waiter_timeout(head))
    notify(lock, 'wanted', head.ticket) -- see write_liveness_lease
  elseif not liveness or liveness.expires_at <= lock.now_ms then
    return nil
  end
  return request.operation == 'try' and 'busy' or 'queued ' .. format_int(enqueue(lock, request, position))
end

-- Grants, confirms or queues a read. Returns the reply, or nil if the request needs a scan.
local function join_readers(lock, request)
  local summary = request.operation ~= 'enter' and read_summary(lock, request)
  if not summary then
    return nil
  end
  local head = queue_head(lock)
  if summary.own then
    allow_writes(lock)
    write_hold(lock, summary.token, request, request.lease, summary.own)
  elseif not head and (may_rejoin(request) or summary.token < epoch:sub(4, 19)) then
    return nil
  elseif not head then
    add_summarized(lock, summary, request, request.lease)
  else
    -- An owner may be among the readers, and would then bypass the queue.
    return request.owner == '' and wait_behind(lock, request, summary, head) or nil
  end
  return 'granted ' .. format_int(summary.token + TOKENS_PER_GRANT - 1) .. (head and ' 1' or ' 0')
end

-- Removes a read hold, under the given fields, if so many others remain that no waiter can follow.
-- Returns whether it did.
local function leave_readers(lock, summary, ...)
  if not summary.own or summary.holds <= MIN_SUMMARIZED or (summary.is_overdue and has_waiters(lock)) then
    return false
  end
  local holds = summary.holds - redis.call('HDEL', lock.key, ...)
  if not pcall(write_summary, lock, summary.token, holds, summary.first_expiry) then
    redis.call('HDEL', lock.key, SUMMARY_FIELD) -- a count that is too high would delay the handoff
  end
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

