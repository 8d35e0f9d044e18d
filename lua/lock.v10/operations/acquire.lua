--[[
  acquire       grants the request or queues it. A waiter repeats the call as its periodic recheck,
                and to confirm a handoff
  wait          like `acquire`, from a waiter whose next recheck is up to 11 s away
  rejoin        like `acquire`, from a fair waiter that has been queued. If its entry is missing, it
                returns to its position (see includes/rejoin.lua)
  rejoin_wait   like `rejoin` and `wait`
  try           never queues
  enter         never queues, and succeeds only if the owner already holds the lock

  KEYS   the hash, the queue
  ARGV   operation, ticket, <permits> <limit> <lease ms> <owner>, token floor

  Replies:
    granted <token> <contended>
    queued <position>     the number of waiters ahead
    rejoined <position>   the same, if the entry was missing (`rejoin` and `rejoin_wait`). At
                          position 0, this call may have handed the lock to the caller
    busy                  (`try` and `enter`)
    deadlock              the owner holds permits and would have to wait for more, and no
                          hold is unconfirmed (see includes/hold.lua)
    limit <limit>         the holders of this semaphore use a different permit limit
    size <permits>        the semaphore has been resized below the requested permits
    full <holders>        the request fits, but the lock has MAX_HOLDERS holds

  Messages:
    wanted    to the holders if the caller is the first waiter, and to a queue head under check
    granted   to each waiter that receives the permits of an expired hold
    gone      for each expired hold
    stalled   to the caller, if the head is in its grace period or the caller has started one
]]

-- The liveness lease, in ms, of a queue head that rechecks with `wait`.
local RELAXED_LIVENESS_LEASE = 14000

local function grant_to_caller(lock, request, head)
  local state = lock.state
  local is_retry = state.holds[request.ticket]
  if not is_retry and state.holder_count >= MAX_HOLDERS then
    return 'full ' .. MAX_HOLDERS
  end
  if is_retry then
    request.permits = is_retry.permits -- some may have been released since
  end
  -- At maxmemory, only an exclusive lock on a name that is not in use fails.
  if request.permits ~= ALL_PERMITS or state.holder_count > 0 or next(state.liveness_leases) then
    allow_writes(lock)
  end
  local token = grant(lock, request, request.lease, request.token_floor)
  if head and not is_retry then
    dequeue_ticket(lock, request.ticket)
  end
  return 'granted ' .. token .. (head and not lock.is_drained and ' 1' or ' 0')
end

-- A crashed writer at the head would block the readers behind it for as long as others read. So the
-- head gets a liveness lease, which only its own client's rechecks extend.
local function write_liveness_lease(lock, request, head)
  local is_own = head.ticket == request.ticket
  local is_relaxed = request.operation == 'wait' or request.operation == 'rejoin_wait'
  local lease = is_own and is_relaxed and RELAXED_LIVENESS_LEASE or waiter_timeout(head)
  add_hold(lock, liveness_lease_of(head), lease)
  if not is_own then
    -- If a delayed call left the head behind, its client does not know the ticket and revokes it.
    notify(lock, 'wanted', head.ticket)
  end
end

-- Returns the request's position. `known_position` saves the search for it.
local function wait_in_queue(lock, request, head, head_has_lease, known_position)
  known_position = known_position or queue_position(lock, request.entry)
  local position = enqueue(lock, request, known_position)
  if not known_position then
    -- The ticket may have a liveness lease left from an earlier time at the head.
    if lock.state.liveness_leases[request.ticket] then
      delete_field(lock, request.ticket)
    end
  elseif client_of(head.ticket) == client_of(request.ticket) or not head_has_lease then
    write_liveness_lease(lock, request, head)
  end

  -- On every recheck, because a cache that has missed the message has no other reason to release.
  if position == 0 then
    for ticket in pairs(lock.state.holds) do
      notify(lock, 'wanted', ticket)
    end
  end
  return position
end

local function acquire(lock, request)
  local reply = join_readers(lock, request)
  if reply then
    return reply
  end

  local state = load_state(lock, request)
  -- The hash of a semaphore can exist while some of its holders have yet to reclaim their permits.
  if (state.token == '0' or request.limit ~= ALL_PERMITS) and is_closed(this_call) then
    return 'closed'
  end

  -- A missing entry is restored before the handoff, which would otherwise pass it.
  local position, has_rejoined
  if may_rejoin(request) and not state.holds[request.ticket] then
    position = queue_position(lock, request.entry)
    -- Readers can have restored the hash before this client has heard of a flush.
    if not position and is_closed(this_call) then
      return 'closed'
    end
    has_rejoined = not position
    position = position or restore_position(lock, request)
  end

  local old_head, own_grace = queue_head(lock), grace_of(lock, request.ticket)
  if own_grace and is_sign_of_life(request.ticket, client_of(request.ticket), old_head) then
    delete_field(lock, own_grace.ticket)
  end
  local head_has_lease = (next(state.liveness_leases) or next(state.grace_periods)) ~= nil
  local head, grace = hand_off(lock, old_head, request.token_floor, request.ticket)
  if has_rejoined and state.holds[request.ticket] then
    -- The handoff has sent the grant. Only this reply shows that the client's other entries may be missing.
    return 'rejoined 0'
  end

  local fits = can_grant(state, request)
  -- An unconfirmed hold may be the caller's own, or have ended, so it shows no deadlock.
  local is_reentry = state.permits_by_owner[owner_of(request)] ~= nil and (fits or not state.has_unconfirmed_hold)
  if request.operation == 'enter' and not is_reentry then
    return 'busy'
  end
  -- The fairness rule: only a re-entering owner bypasses waiters, or it would wait for itself.
  local is_next = is_reentry or not head
  if state.holds[request.ticket] or (is_next and fits) then
    return grant_to_caller(lock, request, head)
  elseif is_reentry then
    return 'deadlock'
  elseif conflicting_limit(state, request) then
    return 'limit ' .. state.limit
  elseif state.resized and tonumber(request.permits) > tonumber(size_for(state, request)) then
    return 'size ' .. state.resized.size
  end

  -- A request that only the queue blocks may never recheck, so it checks on the head at once.
  if fits and not head_has_lease and not state.holds[head.ticket] then
    allow_writes(lock)
    write_liveness_lease(lock, request, head)
    head_has_lease = true
  end
  if request.operation == 'try' then
    return 'busy'
  elseif grace then
    request_recheck(lock, request.ticket, grace)
  end
  position = wait_in_queue(lock, request, head, head_has_lease, head == old_head and position)
  return (has_rejoined and 'rejoined ' or 'queued ') .. format_int(position)
end

