--[[
  Shortcuts for operations/release.v4.lua.

  Replies:
    done | gone   the lock has no waiters
    done          the only holder has passed it to an exclusive waiter without an owner

  Messages:
    granted   to that waiter
]]

-- Returns nil, having changed nothing, unless the case is that simple.
local function pass_to_head(batch, key, queue_key, ticket, token_floor)
  local waiters = redis.call('LRANGE', queue_key, '0', '1')
  local head, lease = waiters[1]:match('^(%S+) 1000000000 1000000000 (%d+) $')
  -- A follower that names the head, as its ticket or its owner, may be granted with it.
  if not head or head == ticket or (waiters[2] and waiters[2]:find(head, 1, true)) then
    return nil
  end
  local hash = redis.call('HGETALL', key)
  if hash[5] or hash[1] ~= 'token' or #hash[2] ~= 16 or hash[3] ~= ticket then
    batch.deferred[key] = hash
    return nil
  end
  local channel = key:match('^[^{]*') .. 'wake:' .. head:match('^[^:]*')
  if redis.call('PUBSUB', 'NUMSUB', channel)[2] == 0 then
    return nil
  end

  local now_us = read_clock(batch)
  local now_ms = math.floor(now_us / 1000)
  local token = format_int(math.max(hash[2] + TOKENS_PER_GRANT, min_token(now_us, tonumber(token_floor))))
  lease = math.min(HANDOFF_LEASE, lease:find('^0') and math.floor(lease / 3) or tonumber(lease))
  local hold = format_int(now_ms + lease) .. ' 1000000000 ' .. format_int(now_ms) .. ' '
  redis.call('HDEL', key, ticket)
  redis.call('LPOP', queue_key)
  redis.call('HSET', key, 'token', token, head, hold)
  if redis.call('PTTL', key) < lease + QUEUE_TTL then
    redis.call('PEXPIRE', key, format_int(lease + HASH_TTL))
  end
  local flag = waiters[2] and ' 1 ' or ' 0 '
  redis.call('PUBLISH', channel, 'granted ' .. head .. ' ' .. token .. ' ' .. format_int(lease) .. flag .. key)
  return 'done'
end

local function shortcut_releases(batch, start, first, last)
  -- One command usually answers for the whole group, because releases create no queues.
  local may_have_waiters = true
  if last > first then
    local queues = {}
    for index = first, last do
      queues[index - first + 1] = KEYS[2 * index]
    end
    may_have_waiters = redis.call('EXISTS', (table.unpack or unpack)(queues)) > 0 -- luacheck: ignore
  end

  for index = first, last do
    local key, queue_key, ticket = KEYS[2 * index - 1], KEYS[2 * index], ticket_at(start, index - first)
    if not batch.deferred[key] then
      if not may_have_waiters or redis.call('EXISTS', queue_key) == 0 then
        local removed = redis.call('HDEL', key, ticket, (ticket:gsub('^[^:]*', '%0/kept')))
        batch.replies[index] = removed > 0 and 'done' or 'gone'
      elseif not ARGV[start + 2]:find('^1 ') then -- a reader must not scan the other readers
        batch.replies[index] = pass_to_head(batch, key, queue_key, ticket, ARGV[start + 3])
      end
      if not batch.replies[index] then
        batch.deferred[key] = batch.deferred[key] or true
      end
    end
  end
end

