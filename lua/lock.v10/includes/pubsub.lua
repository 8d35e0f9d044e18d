--[[
  The script's only use of pub/sub. Each client subscribes to one channel, <prefix>wake:<client>.
  `key` is the lock's hash, and `ticket` is any ticket of the client. events.lua has the messages.
]]

-- Sends `<message> <key>` to the ticket's client.
local function publish(key, ticket, message)
  local channel = key:match('^[^{]*') .. 'wake:' .. ticket:sub(1, (ticket:find(':', 1, true) or 0) - 1)
  redis.call('PUBLISH', channel, message .. ' ' .. key)
end

-- The result of PUBLISH cannot replace this check: in a cluster it is 0 even if the message reaches
-- the client through another node.
local function is_connected(key, ticket)
  local channel = key:match('^[^{]*') .. 'wake:' .. ticket:sub(1, (ticket:find(':', 1, true) or 0) - 1)
  return tonumber(redis.call('PUBSUB', 'NUMSUB', channel)[2]) > 0
end

