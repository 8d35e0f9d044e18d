--[[
  A receipt records that a ticket still had its hold when `finish` arrived. It is a hash with the one
  field `number`, and expires after the ticket's lease. A whole ticket can be too long for a compact
  hash, which would take half as much memory again.

  A client has one receipt for each lock, so their memory does not grow with the rate of requests.
]]

local receipt_of, write_receipt

-- Other lone requests do not pay for defining these.
if is_batch or ARGV[1] == 'finish' then
  -- Returns the key of the client's receipt, and the ticket's number.
  function receipt_of(key, ticket)
    local client, number = ticket:match('^([^:]*):(%d*)')
    return key .. ':done:' .. client, number
  end

  -- Replaces the client's receipt if the ticket has a hold, and returns whether it did.
  function write_receipt(batch, key, ticket, terms)
    -- An expired hold counts, because the next grant would have deleted it. A field without permits
    -- does not: after a failover, it can be the liveness lease from before the grant.
    local call = redis.call
    if not (call('HMGET', key, ticket)[1] or ''):find('^%d+ [1-9]') then
      return false
    end
    if not batch.has_written then
      call('HDEL', key, 'absent:0') -- see allow_writes
      batch.has_written = true
    end
    local receipt, number = receipt_of(key, ticket)
    call('HSET', receipt, 'number', number)
    call('PEXPIRE', receipt, terms:match('^%d+ %d+ 0?(%d+)'))
    return true
  end
end

