--[[
  The lock script. A lock is a number of permits, the leased holds on them, and a FIFO queue of
  waiters. An exclusive or write lock takes all permits, a read lock takes one, and a semaphore takes
  as many as requested.

  One call runs a batch of requests, with the same result as running each lock's requests in order.

  KEYS, two per request:
    <prefix>{<name>}         the hash of holds (see includes/hold.lua)
    <prefix>{<name>}:queue   the list of waiters (see includes/queue.lua)
  and after all of those, one for each `finish`:
    <prefix>{<name>}:done:<client>   its receipt (see includes/receipt.lua)

  ARGV, groups of requests that differ only in lock and ticket, separated by an empty string:
    operation     see operations/
    ticket        <client>:<number>, unique to one attempt, which makes requests idempotent
    terms         <permits> <limit> <lease ms> <owner>. An empty owner is not reentrant. A leading
                  zero on the lease requests short waiter timeouts
    token floor   a lower bound for a new fencing token. A negative value is the negated token that
                  another Redlock server has issued. For `detach`, the reply to `since`
    ticket...     one for each further request of the group
  and after all groups, optionally, the server's epoch (see includes/epoch.lua)

  Reply:
    For a lone request, its reply or error. For a batch, an array with a reply or `error <message>`
    per request. Any request can reply `closed`: the server may have lost data, and holders may return.

  An operation that needs a key with another application's data fails with WRONGTYPE, and leaves
  that data unchanged.

  A failed command undoes no earlier one, so two rules keep every hold and queue position safe:
    * Add before removing. Dragonfly can refuse any HSET, RPUSH or LINSERT for lack of memory.
    * Never read a key after emptying it. While its slot migrates, it then counts as moved.
]]

