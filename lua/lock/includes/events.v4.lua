--[[
  Notifies clients. Each client subscribes to one channel, <prefix>wake:<client>.

  Messages:
    granted <ticket> <token> <lease ms> <contended> <key>   the lock was handed off to the ticket
    wanted <ticket> <key>   the ticket is contended: another request is waiting behind it
    gone <ticket> <key>     its hold expired or was revoked; queue positions may be lost too
]]

local function client_of(ticket)
  return ticket:sub(1, (ticket:find(':', 1, true) or 0) - 1)
end

local function channel_of(lock, ticket)
  return lock.key:match('^[^{]*') .. 'wake:' .. client_of(ticket)
end

-- Publishes `wanted` or `gone`.
local function notify(lock, event, ticket)
  redis.call('PUBLISH', channel_of(lock, ticket), event .. ' ' .. ticket .. ' ' .. lock.key)
end

