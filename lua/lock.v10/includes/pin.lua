--[[
  Keeps held hashes from expiring, and so from being evicted. sweep.v1.lua gives an expiry to those
  that no release has emptied.
]]

local pin, unpin_if_free

if pins then
  function pin(key)
    if redis.call('PTTL', key) < 0 or type(redis.pcall('PERSIST', key)) == 'number' then
      return
    end
    -- The ACL denies PERSIST, so write the hash anew. While its slot migrates, a missing key cannot
    -- be written, and the first command here fails.
    if type(redis.pcall('EXISTS', key .. ':done:')) == 'number' then
      local hash = redis.call('HGETALL', key)
      for i = 1, #hash, 2 do
        redis.call('HDEL', key, hash[i])
      end
      for i = 1, #hash, 2 do
        redis.call('HSET', key, hash[i], hash[i + 1])
      end
    end
  end

  -- `reply` is that of a release. Only `done` shows that the hash is a lock's.
  function unpin_if_free(key, terms, reply)
    local length = reply == 'done' and redis.pcall('HLEN', key)
    if type(length) == 'number' then
      return length == 1 and redis.call('PEXPIRE', key, '60000') -- HASH_TTL
    end
    -- The hash of many readers is not read, so the sweep has to find it once they have left.
    if terms:find('^1 ') and redis.pcall('HMGET', key, 'readers:0')[1] then
      return
    end
    local hash = redis.pcall('HGETALL', key)
    if #hash == 2 and hash[1] == 'token' and #hash[2] == 16 then
      redis.pcall('PEXPIRE', key, '60000') -- HASH_TTL
    end
  end
end

