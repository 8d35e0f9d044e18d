--[[
  release   removes the ticket's hold or queue entry, and hands the lock off. It also removes the
            ticket's kept hold, which exists if the caller never received the reply to `keep`
  free      a cheaper `release` for a ticket that has never sent `keep` or `detach`, and whose lease
            is at most LONG_LEASE
  end       revokes a ticket on behalf of its client

  KEYS   the hash, the queue
  ARGV   operation, ticket, the terms that the ticket was queued with (ignored by `end`), token floor

  Replies:
    done   a hold was removed
    gone   the ticket had no hold

  Messages:
    granted   to each waiter that receives the lock
    gone      for the revoked hold, and for each expired hold
    wanted    to the holders, if `end` has removed a fair head and other waiters remain
]]

-- A ticket in the hash can be queued only at the head, so a holder never searches a long queue.
local function may_be_queued(request, was_in_hash, head)
  return head and (not was_in_hash or head.ticket == request.ticket)
end

-- Returns whether the head of the queue stays the same without the request's ticket.
local function keeps_head(lock, request)
  local is_queue, head = pcall(queue_head, lock)
  return is_queue and not (head and head.ticket == request.ticket)
end

-- Keeps the hash from staying for the rest of a long lease that has ended early.
local function trim_expiry(lock)
  local last_expiry = math.max(lock.now_ms, lock.state.size_expires_at)
  for _, fields in ipairs({ lock.state.holds, lock.state.liveness_leases, lock.state.grace_periods }) do
    for _, hold in pairs(fields) do
      last_expiry = math.max(last_expiry, hold.expires_at)
    end
  end
  local ttl = last_expiry - lock.now_ms + HASH_TTL
  if redis.call('PTTL', lock.key) > ttl + HASH_TTL then
    redis.call('PEXPIRE', lock.key, format_int(ttl))
  end
end

local function release(lock, request)
  local is_plain, is_contended = request.operation ~= 'release', has_waiters(lock)
  local is_long = not is_plain and tonumber(request.lease) > LONG_LEASE
  local summary = (is_contended or is_long) and read_summary(lock, request)
  if summary and leave_readers(lock, summary, request.ticket, kept_ticket(request.ticket)) then
    return 'done'
  end

  local was_in_hash = delete_field(lock, request.ticket)
  local was_kept = not is_plain and delete_field(lock, kept_ticket(request.ticket))
  local reply = (was_in_hash or was_kept) and 'done' or 'gone'
  local must_trim = is_long and reply == 'done'
  if not is_contended and not must_trim then
    return reply
  elseif summary and reply == 'gone' and keeps_head(lock, request) then
    dequeue(lock, request.entry)
    return reply
  end
  load_state(lock)

  -- Foreign data in the queue key has no waiters to serve, and the client would retry an error.
  local is_queue, head = pcall(queue_head, lock)
  if not is_queue then
    if not tostring(type(head) == 'table' and head.err or head):find('WRONGTYPE') then
      error(head, 0)
    end
    return reply
  end
  if may_be_queued(request, was_in_hash, head) then
    end_grace_of_head(lock, head, request.ticket)
    dequeue(lock, request.entry)
    head = queue_head(lock)
  end
  hand_off(lock, head, request.token_floor)
  if must_trim then
    trim_expiry(lock)
  end
  return reply
end

local function revoke(lock, request)
  local summary = read_summary(lock, request)
  if summary and leave_readers(lock, summary, request.ticket) then
    notify(lock, 'gone', request.ticket)
    return 'done'
  elseif summary and not summary.own and keeps_head(lock, request) then
    dequeue_ticket(lock, request.ticket)
    return 'gone'
  end

  local was_in_hash = delete_field(lock, request.ticket)
  if was_in_hash then
    notify(lock, 'gone', request.ticket)
  end
  load_state(lock)

  local head = queue_head(lock)
  local was_fair_head = head and head.ticket == request.ticket and is_fair(head.ticket)
  if may_be_queued(request, was_in_hash, head) then
    end_grace_of_head(lock, head, request.ticket)
    dequeue_ticket(lock, request.ticket)
    head = queue_head(lock)
  end
  -- After a restart from an old snapshot, the holders and the first waiters have finished long ago.
  -- `wanted` makes their clients revoke them, but the holders get it only from a live head, and each
  -- recheck removes just one finished waiter.
  if was_fair_head and head then
    for ticket in pairs(lock.state.holds) do
      notify(lock, 'wanted', ticket)
    end
  end
  hand_off(lock, head, request.token_floor)
  if was_in_hash then
    trim_expiry(lock)
  end
  return was_in_hash and 'done' or 'gone'
end

