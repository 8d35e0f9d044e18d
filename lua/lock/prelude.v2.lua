--[[
  The lock script, version 2. A lock is a number of permits, the leased holds on them, and a FIFO
  queue of waiters. An exclusive or write lock takes all permits, a read lock takes one, and a
  semaphore takes as many as requested.

  One call runs a batch of requests, with the same result as running each lock's requests in order.

  Input:
    KEYS, two per request:
      <prefix>{<name>}         the hash of holds (see state.v2.lua)
      <prefix>{<name>}:queue   the list of waiters (see queue.v2.lua)

    ARGV, groups of requests that differ only in lock and ticket, separated by an empty string:
      operation     acquire | wait | try | enter | all | renew | keep | release | end |
                    transfer | resize | size
      ticket        <client>:<number>, unique to one attempt, which makes requests idempotent
      request       <permits> <limit> <lease ms> <owner>. An empty owner is not reentrant. A
                    leading zero on the lease requests short waiter timeouts
      token floor   a lower bound for a new fencing token. A negative value is the negated token
                    that another Redlock server has issued
      ticket...     one for each further request of the group

  Output:
    For a lone request, its reply or error. For a batch, an array with a reply or `error <message>`
    per request.

  The file of each operation describes its replies and events. An operation that needs a key with
  another application's data fails with WRONGTYPE, and leaves that data unchanged.
]]

-- The permit limit of every lock that is not a semaphore.
local ALL_PERMITS = '1000000000'
-- Fencing tokens reserved by one grant. The client assigns them to the tasks that share the hold.
local TOKENS_PER_GRANT = 64
-- Upper bound, in ms, on the first lease after a handoff. The new holder has to confirm the hold
-- within this time, so a crashed waiter cannot block the lock for a full lease.
local HANDOFF_LEASE = 5000
-- The liveness lease, in ms, of a queue head that rechecks with `wait`.
local RELAXED_LIVENESS_LEASE = 14000
-- The queue expires this many ms after the last request from a waiter.
local QUEUE_TTL = 45000
-- The hash outlives its last lease by QUEUE_TTL to HASH_TTL ms, so it never expires before the
-- queue. By then the server clock alone yields larger tokens than the stored one.
local HASH_TTL = 60000
-- The most holds on one lock. It bounds the time for which a scan of the hash blocks the server.
local MAX_HOLDERS = 10000
-- From this many requests on, reading a queue into Lua once is cheaper than an LPOS for each.
local MIN_REQUESTS_TO_INDEX = 24
local GROUP_SEPARATOR = ''

local is_batch = #KEYS > 2

-- The current request. first_pass.v2.lua and second_pass.v2.lua advance it through a batch.
local lock_key, queue_key, operation, caller_ticket = KEYS[1], KEYS[2], ARGV[1], ARGV[2]
local group = { request = ARGV[3], token_floor = ARGV[4] }
-- The fields and values of lock_key, if a fast path has read them for the current request.
local lock_hash

-- Returns the field name of a kept hold. It belongs to no client, so a delayed acquire or renewal
-- cannot change it, and its expiry is not mistaken for a client crash.
local function kept_ticket(ticket)
  return (ticket:gsub('^[^:]*', '%0/kept'))
end

