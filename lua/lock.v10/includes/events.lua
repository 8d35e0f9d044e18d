--[[
  Notifies clients, through pubsub.lua.

  Messages:
    granted <ticket> <token> <lease ms> <contended> <key>   the lock was handed off to the ticket
    wanted <ticket> <key>   the ticket is contended: another request is waiting behind it
    gone <ticket> <key>     its hold expired or was revoked; queue positions may be lost too
]]

local function client_of(ticket)
  return ticket:sub(1, (ticket:find(':', 1, true) or 0) - 1)
end

-- Publishes `wanted` or `gone`.
local function notify(lock, event, ticket)
  publish(lock.key, ticket, event .. ' ' .. ticket)
end

