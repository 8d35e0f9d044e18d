--[[
  renew: restarts the lease of a hold.
  keep:  also detaches the hold from its client and owner. It then expires with this lease.

  Output:
    granted <token> 1 | gone
]]

local function renew(state)
  local is_keep = operation == 'keep'
  -- A retried `keep` finds the hold under its new ticket.
  local hold = find_hold(state, caller_ticket) or (is_keep and find_hold(state, kept_ticket))
  if not hold then
    return 'gone'
  end
  local token = token_for_caller(state, hold)
  local id = is_keep and kept_ticket .. (hold.is_writer and ':write' or '') or hold.id
  if id ~= hold.id then
    write_hold(state, id, hold.value, hold)
    remove_hold(state, hold)
  else
    -- Like Java's renewal, this needs no memory.
    if hold.value == '1' then
      redis.call('PEXPIRE', lease_key(id, 1), lease)
    end
    start_lease(state, hold)
  end
  return granted(token)
end

if operation == 'renew' or operation == 'keep' then
  return renew(lock_state)
end

