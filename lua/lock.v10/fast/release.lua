--[[
  The fast path of operations/release.lua and finish.lua.

  Replies:
    done | gone   the lock has no waiters (`free`, `finish`)
    done          the only holder has left, and any next waiter is exclusive

  Messages:
    granted   to that waiter
]]

local fast_releases

if is_batch or is_release then
  -- Replaces the only hold with one for the head of the queue, and returns its lease. Returns nil,
  -- having changed nothing, unless the case is that simple.
  local function pass_to_head(batch, key, queue_key, ticket, last_range, token_floor)
    local waiters = redis.call('LRANGE', queue_key, '0', '1')
    local head = waiters[1]:sub(1, (waiters[1]:find(' ', 1, true) or 0) - 1)
    local lease, owner = waiters[1]:match('^ 1000000000 1000000000 (%d+) (.*)$', #head + 1)
    if not lease or head == ticket then
      return nil
    end
    -- A follower that names the head's owner, as its ticket or its owner, may be granted with it.
    if (waiters[2] and waiters[2]:find(owner == '' and head or owner, 1, true)) or not is_connected(key, head) then
      return nil
    end

    local now_us = read_clock(batch)
    local now_ms = math.floor(now_us / 1000)
    local range = math.max(last_range + TOKENS_PER_GRANT, min_token(now_us, token_floor + 0))
    local token = format_int(range)
    lease = math.min(HANDOFF_LEASE, lease:find('^0') and math.floor(lease / 3) or lease + 0)
    -- The token usually is the clock, and then starts with the time in ms.
    local since = range == now_us and token:sub(1, -4) or format_int(now_ms)
    local hold = format_int(now_ms + lease) .. ' 1000000000 ' .. since .. ' ' .. owner
    redis.call('HDEL', key, ticket)
    redis.call('HSET', key, 'token', token, head, hold)
    redis.call('LPOP', queue_key)
    if pins then
      pin(key)
    elseif redis.call('PTTL', key) < lease + QUEUE_TTL then
      redis.call('PEXPIRE', key, format_int(lease + HASH_TTL))
    end
    local lease_text = lease == HANDOFF_LEASE and '5000' or format_int(lease)
    publish(key, head, 'granted ' .. head .. ' ' .. token .. ' ' .. lease_text .. (waiters[2] and ' 1' or ' 0'))
    return lease
  end

  -- Returns nil, having changed nothing, unless the ticket has the only field besides the token.
  local function release_only_hold(batch, start, index, ticket, has_waiters)
    local key, terms = KEYS[2 * index - 1], ARGV[start + 2]
    local share = terms:sub(1, 13)
    local is_read, is_exclusive = share == '1 1000000000 ', share == '1000000000 10'
    local hash, last_range
    -- A semaphore may have many holders and no summary.
    if is_read or is_exclusive then
      hash, last_range = read_hash(batch, key, is_read)
    end
    local next_lease
    if last_range and hash[3] == ticket and not hash[5] then
      if has_waiters then
        next_lease = pass_to_head(batch, key, KEYS[2 * index], ticket, last_range, ARGV[start + 3])
      else
        redis.call('HDEL', key, ticket)
        next_lease = 0
      end
    end
    if not next_lease then
      batch.deferred[key] = hash or true
      return nil
    end
    if ARGV[start] == 'release' and terms:match('^%d+ %d+ (%d+)') + 0 > LONG_LEASE
      and redis.call('PTTL', key) > next_lease + 2 * HASH_TTL then
      redis.call('PEXPIRE', key, format_int(next_lease + HASH_TTL))
    end
    return 'done'
  end

  function fast_releases(batch, start, first, last)
    local call, KEYS, ARGV, replies, deferred = redis.call, KEYS, ARGV, batch.replies, batch.deferred
    local is_plain, is_finish = ARGV[start] ~= 'release', ARGV[start] == 'finish'
    -- One command usually answers for the whole group, because releases create no queues.
    local may_have_waiters = last == first or any_exists(first, last, 0)

    for index = first, last do
      local key, ticket = KEYS[2 * index - 1], ARGV[index == first and start + 1 or start + 3 + index - first]
      if is_finish and not deferred[key] and not write_receipt(batch, key, ticket, ARGV[start + 2]) then
        deferred[key] = true
      end
      if not deferred[key] then
        local has_waiters = may_have_waiters and (batch.lone_read or call('EXISTS', KEYS[2 * index]) == 1)
        if is_plain and not has_waiters then
          replies[index] = call('HDEL', key, ticket) == 1 and 'done' or is_closed(batch) and 'closed' or 'gone'
        else
          replies[index] = release_only_hold(batch, start, index, ticket, has_waiters)
        end
        if pins and replies[index] and not has_waiters then
          unpin_if_free(key, ARGV[start + 2], replies[index])
        end
      end
    end
  end
end

