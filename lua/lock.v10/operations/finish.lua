--[[
  finish   like `free`, for an exclusive hold, and first writes a receipt if the ticket has the hold.
           A client that misses the reply can then tell a success from a loss of data

  KEYS   the hash, the queue, the receipt
  ARGV   operation, ticket, the terms that the ticket was queued with, token floor

  Replies:
    done   the ticket had its hold until this request, or an earlier copy of it
    gone   it did not

  Messages:
    as for `free`
]]

local function finish(lock, request)
  local ticket = request.ticket
  local receipt, number = receipt_of(lock.key, ticket)
  local was_held = write_receipt(this_call, lock.key, ticket, request.entry:sub(#ticket + 2))
    or redis.call('HMGET', receipt, 'number')[1] == number
  release(lock, request)
  return was_held and 'done' or 'gone'
end

