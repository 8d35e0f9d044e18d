--[[
  all   acquires several locks atomically, with one token, if none has holds or waiters. It must be
        the only group of its call, and has a single reply

  KEYS   the hash and the queue of each lock
  ARGV   all, ticket, <permits> <limit> <lease ms> <owner>, token floor, a ticket per further lock

  Replies:
    granted <token> 0
    busy   nothing was changed
]]

local function acquire_all(locks, requests)
  local token = min_token(locks[1].now_us, requests[1].token_floor)
  for _, lock in ipairs(locks) do
    local hash = redis.call('HGETALL', lock.key)
    local has_holds = #hash > 2 -- more than the `token` field and its value
    if has_holds or has_waiters(lock) or #hash == 0 and is_closed(this_call) then
      return 'busy'
    end
    if #hash > 0 and not (hash[1] == 'token' and is_token(hash[2], lock.now_us)) then
      reject_foreign_data()
    end
    token = math.max(token, (hash[2] or 0) + TOKENS_PER_GRANT)
  end

  token = format_int(token)
  for index, request in ipairs(requests) do
    write_hold(locks[index], token, request, request.lease)
  end
  return 'granted ' .. token .. ' 0'
end

