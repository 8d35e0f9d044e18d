--[[
  Takes the place of pubsub.lua on a cluster, which sends a PUBLISH to every node.

  A client may also subscribe to a shard channel for one lock, <prefix>wake:{<name>}:<client>. If it
  has, `granted` and `wanted` go there, and stay within the shard. Everything else is broadcast.
]]

-- Sends `<message> <key>` to the ticket's client.
local function publish(key, ticket, message)
  local prefix, tag = key:match('^([^{]*)(.*)$')
  local client = ticket:sub(1, (ticket:find(':', 1, true) or 0) - 1)
  local shard_channel = prefix .. 'wake:' .. tag .. ':' .. client
  message = message .. ' ' .. key

  -- Redis 6 has neither the function nor the command. Asking first keeps the ACL LOG empty.
  local is_known, may_shard = pcall(redis.acl_check_cmd, 'SPUBLISH', shard_channel, '')
  local is_sharded = is_known and may_shard and (message:find('^granted') or message:find('^wanted'))
  if is_sharded and message:find('^wanted') then
    -- A connection that only the client knows to be dead swallows its messages, and a cache would
    -- never yield. So once the queue head has rechecked, which gives it a field, holders get a
    -- broadcast.
    local entry = redis.pcall('LINDEX', key .. ':queue', '0')
    local head = type(entry) == 'string' and entry:match('^%S+')
    is_sharded = not head or head == ticket or not redis.pcall('HMGET', key, head)[1]
  end

  local receivers = is_sharded and redis.pcall('SPUBLISH', shard_channel, message)
  if type(receivers) ~= 'number' or receivers == 0 then
    redis.call('PUBLISH', prefix .. 'wake:' .. client, message)
  end
end

-- Every client subscribes to its own channel on each primary, whatever its shard channels.
local function is_connected(key, ticket)
  local channel = key:match('^[^{]*') .. 'wake:' .. ticket:sub(1, (ticket:find(':', 1, true) or 0) - 1)
  return tonumber(redis.call('PUBSUB', 'NUMSUB', channel)[2]) > 0
end

