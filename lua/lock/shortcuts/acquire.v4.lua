--[[
  Shortcuts for operations/acquire.v4.lua.

  Replies:
    granted <token> 0   the lock had no holds
    queued <position>   it has one exclusive holder, and no owner is involved

  Messages:
    wanted   to that holder, if the caller is the first waiter
]]

-- Queues a new ticket. Returns nil, having changed nothing, unless the case is that simple.
local function queue_behind_holder(key, queue_key, hash, ticket, terms, now_us)
  local holder, expiry = hash[3], not hash[5] and hash[4] and hash[4]:match('^(%d+) 1000000000 %d+ $')
  if not expiry or holder == ticket or tonumber(expiry) * 1000 <= now_us then
    return nil
  end
  local entry, head = ticket .. ' ' .. terms, redis.call('LINDEX', queue_key, '0')
  -- A head that names the holder, as its ticket or its owner, may be due for a grant.
  if head and (head:find(holder, 1, true) or not head:find(' 1000000000 ', 1, true)) then
    return nil
  elseif head and redis.call('LPOS', queue_key, entry) then
    return nil
  end
  local position = redis.call('RPUSH', queue_key, entry) - 1
  redis.call('PEXPIRE', queue_key, ('%d'):format(QUEUE_TTL))
  if not head then
    local channel = key:match('^[^{]*') .. 'wake:' .. holder:match('^[^:]*')
    redis.call('PUBLISH', channel, 'wanted ' .. holder .. ' ' .. key)
  end
  return ('queued %d'):format(position)
end

local function shortcut_acquires(batch, start, first, last)
  local terms, deferred, now_us = ARGV[start + 2], batch.deferred, read_clock(batch)
  local permits, limit, lease, owner = terms:match('^(%d+) (%d+) (%d+) (.*)$')
  local is_exclusive, is_semaphore = permits == limit, limit ~= ALL_PERMITS
  local is_read = not is_exclusive and not is_semaphore
  local fits = is_exclusive or is_read or tonumber(permits) < tonumber(limit)
  -- Each newcomer searches the queue. For a large batch, the general rules read it once instead.
  local may_queue = ARGV[start] ~= 'try' and owner == '' and #KEYS < 48
  -- Converting numbers is slow, so the locks of a group share these.
  local offset = is_exclusive and 0 or TOKENS_PER_GRANT - 1
  local min_range, range, stored_token, reply, hold, ttl

  for index = first, last do
    local key, ticket = KEYS[2 * index - 1], ticket_at(start, index - first)
    -- Many readers leave a summary, which the general rules use instead of the whole hash.
    local is_deferred = deferred[key] or (is_read and redis.call('HMGET', key, 'readers:0')[1])
    local hash = not is_deferred and redis.call('HGETALL', key)
    local last_range = hash and hash[2]
    local is_lock = hash and (not last_range or (hash[1] == 'token' and #last_range == 16 and tonumber(last_range)))

    -- The queue needs no check, because a call that removes the last hold also hands the lock off.
    if is_lock and not hash[3] and fits then
      if not hold then
        local now_ms = math.floor(now_us / 1000)
        local share = is_semaphore and permits .. '/' .. limit or permits
        lease, min_range = tonumber(lease), min_token(now_us, tonumber(ARGV[start + 3])) - offset
        hold = format_int(now_ms + lease) .. ' ' .. share .. ' ' .. format_int(now_ms) .. ' ' .. owner
      end
      local new_range = last_range and math.max(last_range + TOKENS_PER_GRANT, min_range) or min_range
      if new_range ~= range then
        range, stored_token = new_range, format_int(new_range)
        reply = 'granted ' .. (is_exclusive and stored_token or format_int(range + offset)) .. ' 0'
      end

      if permits ~= ALL_PERMITS then
        redis.call('HDEL', key, ticket) -- admits readers and semaphores at maxmemory
      end
      redis.call('HSET', key, 'token', stored_token, ticket, hold)
      if not last_range or redis.call('PTTL', key) < lease + QUEUE_TTL then
        ttl = ttl or format_int(lease + HASH_TTL)
        redis.call('PEXPIRE', key, ttl)
      end
      batch.replies[index] = reply
    elseif is_lock and may_queue then
      batch.replies[index] = queue_behind_holder(key, KEYS[2 * index], hash, ticket, terms, now_us)
    end
    if not batch.replies[index] then
      deferred[key] = deferred[key] or hash or true
    end
  end
end

