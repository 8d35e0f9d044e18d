--[[
  transfer   moves a hold to the caller's ticket, with a new lease and at most the requested permits.
             This resumes a detached hold or, from a ticket to itself, releases some of its permits

  KEYS   the hash, the queue
  ARGV   transfer, ticket, <permits> <limit> <lease ms> <source ticket>, token floor

  Replies:
    granted <token> <contended>
    gone   the hold has expired, or was transferred to another ticket

  Messages:
    granted   to each waiter that receives released permits
]]

local function transfer(lock, request)
  local state = load_state(lock)
  -- A retry finds the hold under the caller's ticket.
  local source = state.holds[request.ticket] or state.holds[request.owner]
  if source then
    allow_writes(lock)
    forget(state, source.ticket) -- so that the new lease can be shorter
    add_hold(lock, {
      ticket = request.ticket,
      permits = tonumber(request.permits) < tonumber(source.permits) and request.permits or source.permits,
      limit = source.limit,
      owner = source.ticket == request.ticket and source.owner or '', -- from an `assign` since then
      since = source.since,
    }, request.lease)
    if source.ticket ~= request.ticket then
      delete_field(lock, source.ticket)
    end
  end
  local head = hand_off(lock, queue_head(lock), request.token_floor)
  return source and 'granted ' .. state.token .. (head and ' 1' or ' 0') or 'gone'
end

