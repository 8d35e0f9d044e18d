--[[
  The start of the fast path: a lone request for an exclusive lock that nobody else wants.

  Defining functions would add a fifth to its cost, so it has none. Converting between a number and
  its text costs half as much as a command, so the token and the time are the clock's own digits.
]]

-- What a request that needs more than this file has read: its hash, or `true` for an existing queue.
local lone_read

-- A lone request has four arguments.
local is_batch = ARGV[5]

if not is_batch then
  local call, operation, key, ticket = redis.call, ARGV[1], KEYS[1], ARGV[2]
  if operation == 'free' then
    lone_read = call('EXISTS', KEYS[2]) == 1
    if not lone_read and call('HDEL', key, ticket) == 1 then
      -- See unpin_if_free.
      if pins and not (ARGV[3]:byte(2) == 32 and call('HMGET', key, 'readers:0')[1]) and #call('HGETALL', key) == 2 then
        call('PEXPIRE', key, '60000') -- HASH_TTL
      end
      return 'done'
    elseif not lone_read and epoch == '' then
      return 'gone'
    end
  elseif (operation == 'acquire' or operation == 'try') and ARGV[3]:find('1000000000 1000000000 ', 1, true) == 1 then
    local hash = call('HGETALL', key)
    local last_token = hash[2]
    lone_read = hash
    -- See is_closed.
    local is_new = not last_token and (#epoch <= 20 or redis.pcall('HMGET', epoch:sub(21), 'open')[1])
    if is_new or last_token and not hash[3] and hash[1] == 'token' and #last_token == 16 then
      local time, floor = call('TIME'), ARGV[4]
      local micros = time[2] .. '' -- an integer on Dragonfly
      local token = time[1] .. (#micros == 6 and micros or ('00000'):sub(#micros) .. micros)
      -- Numbers with equally many digits compare like their text. A negative floor has one more.
      if #token == 16 and (floor == '0' or #floor == 16 and floor <= token)
        and (not last_token or (tonumber(last_token) or math.huge) + TOKENS_PER_GRANT <= token + 0) then
        local lease, owner = ARGV[3]:match('^(%d+)( .*)', 23)
        lease = lease + 0
        local since = token:sub(1, 13)
        local expiry = since + lease
        local low = expiry % 1e9 -- see format_int
        local hold = ('%d%09d 1000000000 '):format((expiry - low) / 1e9, low) .. since .. owner
        if pins and last_token then
          call('HDEL', key, 'token') -- the key goes, and its expiry with it
        end
        call('HSET', key, 'token', token, ticket, hold)
        if not pins and (not last_token or call('PTTL', key) < lease + QUEUE_TTL) then
          call('PEXPIRE', key, (lease < 1e9 and '%d' or '%.0f'):format(lease + HASH_TTL))
        end
        return 'granted ' .. token .. ' 0'
      end
    end
  elseif operation == 'finish' and not pins then
    lone_read = call('EXISTS', KEYS[2]) == 1
    if not lone_read and (call('HMGET', key, ticket)[1] or ''):find('^%d+ [1-9]') then
      call('HDEL', key, 'absent:0') -- see allow_writes
      call('HSET', KEYS[3], 'number', ticket:match(':(%d*)'))
      call('PEXPIRE', KEYS[3], ARGV[3]:match('^%d+ %d+ 0?(%d+)'))
      call('HDEL', key, ticket)
      return 'done'
    end
  end
end

