--[[
  Tracks waiting writers, so that new readers can yield to them. Java takes no part in this.

  A waiting writer subscribes to <rw channel>:write. A paused client stays subscribed, so a writer
  also refreshes a heartbeat key, and says so by subscribing to <rw channel>:write:heartbeat.
  Clients of version 1 have only the first subscription.
]]

-- In ms. Longer than the recheck interval, and shorter than the lease.
local HEARTBEAT_TTL = ARGV[7] == 'relaxed' and 14000 or math.min(4000, lease - math.floor(lease / 3))
local HEARTBEAT_VALUE = 'lockwright-writer'

-- Named like a reader's lease, so that the same ACL patterns cover it.
local heartbeat_key = lease_key(HEARTBEAT_VALUE, 0)

local function refresh_writer_heartbeat()
  local value = redis.pcall('GET', heartbeat_key)
  if not value or (value == HEARTBEAT_VALUE and redis.call('PTTL', heartbeat_key) < HEARTBEAT_TTL) then
    redis.call('SET', heartbeat_key, HEARTBEAT_VALUE, 'PX', HEARTBEAT_TTL)
  end
end

-- Returns 'none', 'live' or 'unresponsive'.
local function waiting_writers()
  local count = subscriber_count(rw_channel .. ':write')
  if count == 0 then
    return 'none'
  end
  local is_live = count > subscriber_count(rw_channel .. ':write:heartbeat')
    or redis.pcall('GET', heartbeat_key) == HEARTBEAT_VALUE
  return is_live and 'live' or 'unresponsive'
end

