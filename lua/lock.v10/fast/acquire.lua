--[[
  The fast path of operations/acquire.lua.

  Replies:
    granted <token> 0   the lock had no holds, or a reader has joined a few others
    queued <position>   it has one exclusive holder, with another owner

  Messages:
    wanted   to that holder, if the caller is the first waiter
]]

local fast_acquires

if is_batch or not is_release then
  -- Queues a new ticket. Returns nil, having changed nothing, unless the case is that simple.
  local function queue_behind_holder(key, queue_key, hash, ticket, terms, now_us)
    local holder, expiry, holder_owner = hash[3], hash[4]:match('^(%d+) 1000000000 %d+ (.*)$')
    if not expiry or holder == ticket or expiry * 1000 <= now_us then
      return nil
    end
    -- A request that names the holder's owner, as its ticket or its owner, may re-enter.
    holder_owner = holder_owner == '' and holder or holder_owner
    local entry = ticket .. ' ' .. terms
    if entry:find(holder_owner, 1, true) then
      return nil
    end
    local head = redis.call('LINDEX', queue_key, '0')
    if head and (head:find(holder_owner, 1, true) or not head:find(' 1000000000 ', 1, true)) then
      return nil
    elseif head and redis.call('LPOS', queue_key, entry) then
      return nil
    end
    local position = redis.call('RPUSH', queue_key, entry) - 1
    redis.call('PEXPIRE', queue_key, '45000') -- QUEUE_TTL
    if not head then
      publish(key, holder, 'wanted ' .. holder)
    end
    return ('queued %d'):format(position)
  end

  -- Returns whether nobody waits, and the hash has only live reads of other tickets: six at most, so
  -- that one more needs no summary. Their token must be of this epoch: see `grant`.
  local function has_few_readers(queue_key, hash, ticket, now_us)
    if hash[15] or hash[2] < epoch:sub(4, 19) then
      return false
    end
    for i = 3, #hash, 2 do
      local expiry = hash[i] ~= ticket and hash[i]:find('^[^ :]+:%d') and hash[i + 1]:match('^(%d+) 1 %d+ ')
      if not expiry or expiry * 1000 <= now_us then
        return false
      end
    end
    return redis.call('EXISTS', queue_key) == 0
  end

  function fast_acquires(batch, start, first, last)
    local call, KEYS, ARGV, replies, deferred = redis.call, KEYS, ARGV, batch.replies, batch.deferred
    local terms, now_us = ARGV[start + 2], read_clock(batch)
    local permits, limit, lease, owner = terms:match('^(%d+) (%d+) (%d+) (.*)$')
    local is_exclusive, is_semaphore = permits == limit, limit ~= ALL_PERMITS
    local is_read = permits == '1' and not is_semaphore
    local fits = is_exclusive or is_read or tonumber(permits) < tonumber(limit)
    -- Each newcomer searches the queue. For a large batch, the general rules read it once instead.
    local may_queue = ARGV[start] ~= 'try' and #KEYS < 48
    -- If no name of the group is in use, one command replaces a read for each.
    local created = fits and last - first >= 3 and not is_read and not any_exists(first, last, -1) and {}
    -- Converting numbers is slow, so the locks of a group share these.
    local offset = is_exclusive and 0 or TOKENS_PER_GRANT - 1
    local min_range, range, stored_token, reply, hold, ttl

    for index = first, last do
      local key, ticket = KEYS[2 * index - 1], ARGV[index == first and start + 1 or start + 3 + index - first]
      local hash, last_range, is_new
      if not deferred[key] then
        if created and not created[key] then
          is_new, created[key] = true, true
        else
          hash, last_range = read_hash(batch, key, is_read)
          is_new = hash and not hash[1]
        end
        is_new = is_new and not is_closed(batch)
      end
      -- The queue needs no check, because a call that removes the last hold also hands the lock off.
      local is_free = is_new or last_range and not hash[3]

      if is_free and fits or last_range and is_read and has_few_readers(KEYS[2 * index], hash, ticket, now_us) then
        if not hold then
          local now_ms = math.floor(now_us / 1000)
          local share = is_semaphore and permits .. '/' .. limit or permits
          lease, min_range = lease + 0, min_token(now_us, ARGV[start + 3] + 0) - offset
          hold = format_int(now_ms + lease) .. ' ' .. share .. ' ' .. format_int(now_ms) .. ' ' .. owner
        end
        local new_range = is_new and min_range
          or is_free and math.max(last_range + TOKENS_PER_GRANT, min_range) or last_range
        if new_range ~= range then
          range, stored_token = new_range, is_free and format_int(new_range) or hash[2]
          reply = 'granted ' .. (is_exclusive and stored_token or format_int(range + offset)) .. ' 0'
        end

        if permits ~= ALL_PERMITS and not batch.has_written then
          call('HDEL', key, 'absent:0') -- see allow_writes
          batch.has_written = true
        end
        if pins and is_free and not is_new and type(redis.pcall('PERSIST', key)) ~= 'number' then
          call('HDEL', key, 'token') -- the key goes, and its expiry with it
        end
        call('HSET', key, 'token', stored_token, ticket, hold)
        if pins then
          if not is_free then
            pin(key)
          end
        elseif is_new or call('PTTL', key) < lease + QUEUE_TTL then
          ttl = ttl or format_int(lease + HASH_TTL)
          call('PEXPIRE', key, ttl)
        end
        replies[index] = reply
      else
        local has_one_field = last_range and hash[3] and not hash[5]
        local queued = may_queue and has_one_field
          and queue_behind_holder(key, KEYS[2 * index], hash, ticket, terms, now_us)
        replies[index] = queued or nil
        deferred[key] = not queued and (deferred[key] or hash or true) or nil
      end
    end
  end
end

