--[[
  Fast path: acquires a lock that has no holds. See acquire.v2.lua for the general case. The queue
  needs no check, because a call that removes the last hold also hands the lock off.

  Output:
    granted <token> 0
]]

-- Returns what to store and reply for a free lock whose last token range started at `last_start`.
local function prepare_grant(last_start)
  local permits, limit, lease, owner = group.request:match('^(%d+) (%d+) (%d+) (.*)$')
  lease = tonumber(lease)
  local is_exclusive = permits == limit
  local start = next_token_range(last_start, is_exclusive)
  local stored_token = format_int(start)
  local token = is_exclusive and stored_token or format_int(start + TOKENS_PER_GRANT - 1)
  return {
    fits = is_exclusive or tonumber(permits) < tonumber(limit),
    is_plain = permits == ALL_PERMITS,
    start = start,
    stored_token = stored_token,
    hold = format_hold(now_ms + lease, permits, limit, format_int(now_ms), owner),
    lease = lease,
    ttl = format_int(lease + HASH_TTL),
    reply = 'granted ' .. token .. ' 0',
  }
end

-- Returns the reply, or nil if the fast path does not apply.
local function fast_acquire()
  read_clock()
  local hash = redis.call('HGETALL', lock_key)
  local last_start = hash[2]
  if last_start and (hash[3] or hash[1] ~= 'token' or not last_start:find(token_pattern)) then
    lock_hash = hash
    return
  end

  -- The group shares one grant, except for locks whose tokens are ahead of the clock.
  group.grant = group.grant or prepare_grant(0)
  local grant = group.grant
  if last_start and last_start + TOKENS_PER_GRANT > grant.start then
    grant = prepare_grant(last_start)
  end
  if not grant.fits then
    lock_hash = hash
    return
  end

  if not grant.is_plain then
    -- As in grant_to_caller, deleting first admits readers and semaphores at maxmemory.
    redis.call('HDEL', lock_key, caller_ticket)
  end
  redis.call('HSET', lock_key, 'token', grant.stored_token, caller_ticket, grant.hold)
  if last_start then
    extend_hash_ttl(lock_key, grant.lease)
  else
    redis.call('PEXPIRE', lock_key, grant.ttl)
  end
  return grant.reply
end

if not is_batch and (operation == 'acquire' or operation == 'try' or operation == 'wait') then
  local reply = fast_acquire()
  if reply then
    return reply
  end
end

