--[[
  Adapts the other parts to Redis Cluster.

  Input:
    ARGV[8]   `cluster`, or empty

  Depending on its configuration, Java listens on plain or on shard channels, so every message is
  sent on both. The sharded copy has a leading zero: Java reads the same number, and lockwright,
  which listens on both, recognizes a duplicate.

  While a slot migrates, a lock's keys can be on two nodes, and a reader whose lease key is on the
  other one would look expired. Only these operations run then, and each accesses one key:

  renew:        if KEYS[1] is the only key. Extends the hash.
  renew_reader: extends KEYS[1], which is the lease key that `renew` has returned.

  Output:
    granted <token> 1 [<lease key>] | gone
]]

local is_cluster = ARGV[8] == 'cluster'
local redis = redis

if is_cluster then
  local server = redis

  local function publish_sharded(channel, message)
    local reply = server.pcall('SPUBLISH', channel, '0' .. message)
    -- Servers before Redis 7 have no shard channels.
    if type(reply) == 'table' and not reply.err:find('Unknown') then
      error(reply.err, 0)
    end
  end

  redis = { pcall = server.pcall, error_reply = server.error_reply }
  function redis.call(command, ...)
    if command == 'PUBLISH' and (...):find('^redisson_') then
      publish_sharded(...)
    end
    return server.call(command, ...)
  end

  local plain_subscriber_count = subscriber_count
  function subscriber_count(channel)
    return plain_subscriber_count(channel) + (server.pcall('PUBSUB', 'SHARDNUMSUB', channel)[2] or 0)
  end

  if operation == 'renew_reader' then
    return redis.call('PEXPIRE', KEYS[1], lease) == 1 and 'granted 0 1' or 'gone'
  end

  if operation == 'renew' and #KEYS == 1 then
    local hash = redis.call('HGETALL', lock_key)
    for i = 1, #hash, 2 do
      local hold, value = parse_id(hash[i]), hash[i + 1]
      if hold and hold.ticket == caller_ticket then
        redis.call('PEXPIRE', lock_key, math.max(lease, redis.call('PTTL', lock_key)))
        local token = value:match('^%-(%d+)$') or ('%.0f'):format(now_us)
        local reader_key = value == '1' and tagged_key .. ':' .. hold.id .. ':rwlock_timeout:1' or nil
        return { 'granted ' .. token .. ' 1', reader_key }
      end
    end
    return 'gone'
  end
end

