--[[
  reclaim   renews a hold, and restores it if the server has lost it. It must be alone in its call

  KEYS   the hash, the queue. The queue is left out while the cluster slot migrates
  ARGV   reclaim, ticket, <permits> <limit> <lease ms> <owner>, <the holder's token> <the hold's age in ms>

  Replies:
    granted <token> <contended>
    gone     the hold had ended before the loss, or the epoch is too old
    closed   the server has been flushed again

  Messages:
    gone   for each hold that had ended before this one was granted

  A restored hold has a leading zero on its `since`. Unlike a hold that has survived, it says nothing
  about how recent the server's data is. An owner's exclusive hold gets that zero even if it has survived,
  to show that its holder is alive. See `is_unconfirmed`.
]]

local reclaim

if ARGV[1] == 'reclaim' then
  -- Returns the hash's token, or 0, and its holds by ticket. Expired ones may yet be reclaimed.
  local function read_holds(lock)
    local hash, stored, holds = redis.call('HGETALL', lock.key), 0, {}
    for i = 1, #hash, 2 do
      local hold = parse_hold(hash[i], hash[i + 1])
      if hash[i] == 'token' and is_token(hash[i + 1], lock.now_us) then
        stored = tonumber(hash[i + 1])
      elseif not hold then
        reject_foreign_data()
      elseif hold.permits ~= '0' then
        holds[hold.ticket] = hold
      end
    end
    return stored, holds
  end

  local function client_with(hold)
    return hold.ticket:match('^[^:]*')
  end

  local function has_survived(hold)
    return not hold.since:find('^0')
  end

  local function has_hold_of(client, owner, holds)
    for _, hold in pairs(holds) do
      if hold.owner == owner and client_with(hold) == client then
        return true
      end
    end
    return false
  end

  -- A lender's client adds a second hold, the loan, through which an owner in another client re-enters.
  -- That owner and the lender share the lock, whichever of them has the higher token. So does an owner
  -- to which the borrower has lent it in turn.
  local function is_linked_by_loan(hold, request, holds)
    local client, own_client = client_with(hold), client_with(request)
    for _, loan in pairs(hold.permits == hold.limit and holds or {}) do
      local lender = client_with(loan)
      local lends_to_us = lender == client and loan.owner == request.owner
      local borrows_from_us = lender == own_client and
        (loan.owner == hold.owner or client ~= own_client and has_hold_of(client, loan.owner, holds))
      if loan.owner ~= '' and (lends_to_us or borrows_from_us) then
        return true
      end
    end
    return false
  end

  local function is_rival(hold, request, holds)
    return owner_of(hold) ~= owner_of(request) and hold.ticket ~= kept_ticket(request.ticket)
      and not is_linked_by_loan(hold, request, holds)
  end

  -- Returns whether a hash that lacks the hold, but knows of its token range, shows that it has ended.
  local function has_ended(request, token, stored, holds)
    local used, has_younger_survivor = tonumber(request.permits), false
    for _, hold in pairs(holds) do
      if is_rival(hold, request, holds) then
        used = used + hold.permits
        has_younger_survivor = has_younger_survivor or has_survived(hold) and hold.since + 0 > request.since + 0
      end
    end
    local fits = used <= tonumber(request.limit)
    -- The reclaim of another shared hold may have moved the range.
    if stored > token + (request.permits == request.limit and 0 or TOKENS_PER_GRANT - 1) then
      -- A later range has begun, unless the token has only been raised beside older holds.
      return not next(holds) or has_younger_survivor or not fits
    end
    -- A semaphore can be full of holds that were released after the snapshot.
    return not next(holds) or has_younger_survivor and not fits
  end

  -- A hold that is no rival may have ended too, and its owner could then re-enter it beside other holders.
  -- The hash cannot tell, so it is removed, and a live one is restored by its own reclaim. One that another
  -- client has already reclaimed is trusted, which can be wrong if that was after an earlier loss. The
  -- caller's own holds need no trust, because it sends its loans first, with its highest token.
  local function is_unsafe_to_keep(hold, request)
    local adds_nothing = hold.owner == owner_of(request) and request.permits == request.limit
    local is_trusted = not has_survived(hold) and client_with(hold) ~= client_with(request)
    return hold.owner ~= '' and not adds_nothing and not is_trusted
  end

  -- A snapshot brings back holds that had ended before this one was granted. Within one token range, a
  -- hold without an owner stays: nobody re-enters it, and it may have issued that token by a local handoff.
  local function remove_predecessors(lock, request, holds, is_outdated)
    for ticket, hold in pairs(holds) do
      local conflicts = request.permits == request.limit or hold.permits == hold.limit
      if conflicts and ticket ~= PAUSE_TICKET and (is_outdated or hold.owner ~= '')
        and (is_unsafe_to_keep(hold, request) or is_rival(hold, request, holds)) then
        redis.call('HDEL', lock.key, ticket)
        publish(lock.key, ticket, 'gone ' .. ticket)
      end
    end
  end

  function reclaim(lock, request)
    local token, age = ARGV[4]:match('^(%d+) (%d+)$')
    token, request.since = token + 0, '0' .. format_int(math.max(lock.now_ms - age, 0))
    local stored, holds = read_holds(lock)
    local own, is_outdated = holds[request.ticket], stored + TOKENS_PER_GRANT <= token

    -- A grant deletes the expired holds that are in its way, so one that is still there has no successor.
    if not if_live(lock, own) then
      local began = tonumber(epoch:sub(4, 19)) or 0
      if #epoch > 20 and tonumber(redis.pcall('HMGET', epoch:sub(21), 'began')[1] or 0) ~= began then
        return 'closed'
      elseif lock.now_us >= began + GATE * 1000 then
        return 'gone' -- a later holder may have left no trace
      elseif not own and not is_outdated and has_ended(request, token, stored, holds) then
        return 'gone'
      end
    end

    -- A shared hold that began under an exclusive one has the first token of its range, not the last.
    local is_exclusive = request.permits == request.limit
    local range = format_int(math.max(stored, (is_exclusive or is_outdated) and token or 0))
    if own and is_exclusive and request.owner ~= '' and has_survived(own) then
      own.since = '0' .. own.since
    end
    allow_writes(lock)
    write_hold(lock, range, request, request.lease, own)
    if not own then
      -- The last token of a range shows that its writer had left, as after a downgrade.
      local follows_holds = is_outdated or not is_exclusive and token == stored + TOKENS_PER_GRANT - 1
      redis.call('HDEL', lock.key, SUMMARY_FIELD)
      remove_predecessors(lock, request, follows_holds and holds or {}, is_outdated)
    end
    local is_contended = not lock.queue_key or has_waiters(lock)
    if lock.queue_key and is_contended and not own then
      redis.call('LREM', lock.queue_key, '1', request.entry) -- from before its grant
    end
    return 'granted ' .. range .. (is_contended and ' 1' or ' 0')
  end
end

