--[[
  All that `renew` and `all` need to know of the queue. The rest is in queue.lua.
]]

local function has_waiters(lock)
  return not lock.is_drained and redis.call('EXISTS', lock.queue_key) == 1
end

