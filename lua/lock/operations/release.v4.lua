--[[
  release   removes the ticket's hold or queue entry, and hands the lock off. It also removes the
            ticket's kept hold, which exists if the caller never received the reply to `keep`
  end       revokes a ticket on behalf of its client

  KEYS   the hash, the queue
  ARGV   operation, ticket, the terms that the ticket was queued with (ignored by `end`), token floor

  Replies:
    done   a hold was removed
    gone   the ticket had no hold

  Messages:
    granted   to each waiter that receives the lock
    gone      for the revoked hold, and for each expired hold
]]

-- A ticket in the hash can be queued only at the head, so a holder never searches a long queue.
local function may_be_queued(request, was_in_hash, head)
  return head and (not was_in_hash or head.ticket == request.ticket)
end

local function release(lock, request)
  local has_waiters = redis.call('EXISTS', lock.queue_key) == 1
  if has_waiters and leave_readers(lock, request) then
    return 'done'
  end

  local was_in_hash = delete_field(lock, request.ticket)
  local was_kept = delete_field(lock, kept_ticket(request.ticket))
  if not has_waiters then
    return (was_in_hash or was_kept) and 'done' or 'gone'
  end
  load_state(lock)

  -- Foreign data in the queue key has no waiters to serve, and the client would retry an error.
  local is_queue, head = pcall(queue_head, lock)
  if not is_queue then
    if not tostring(type(head) == 'table' and head.err or head):find('WRONGTYPE') then
      error(head, 0)
    end
    return (was_in_hash or was_kept) and 'done' or 'gone'
  end
  if may_be_queued(request, was_in_hash, head) then
    redis.call('LREM', lock.queue_key, '1', request.entry)
    head = queue_head(lock)
  end
  hand_off(lock, head, request.token_floor)
  return (was_in_hash or was_kept) and 'done' or 'gone'
end

local function revoke(lock, request)
  local was_in_hash = delete_field(lock, request.ticket)
  if was_in_hash then
    notify(lock, 'gone', request.ticket)
  end
  load_state(lock)

  local head = queue_head(lock)
  if may_be_queued(request, was_in_hash, head) then
    dequeue_ticket(lock, request.ticket)
    head = queue_head(lock)
  end
  hand_off(lock, head, request.token_floor)
  return was_in_hash and 'done' or 'gone'
end

