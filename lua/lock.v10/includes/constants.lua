-- The permit limit of every lock that is not a semaphore.
local ALL_PERMITS = '1000000000'
-- Fencing tokens reserved by one grant. The client assigns them to the tasks that share the hold.
local TOKENS_PER_GRANT = 64
-- The queue expires this many ms after the last request from a waiter.
local QUEUE_TTL = 45000
-- The hash outlives its last lease by QUEUE_TTL to HASH_TTL ms, so it never expires before the
-- queue. By then the server clock alone yields larger tokens than the stored one.
local HASH_TTL = 60000
-- The release of a lease of more ms than this also shortens the hash's expiry.
local LONG_LEASE = 300000
-- Upper bound, in ms, on the first lease after a handoff. The new holder has to confirm the hold
-- within this time, so a crashed waiter cannot block the lock for a full lease.
local HANDOFF_LEASE = 5000
-- A lost hold can be reclaimed for this many ms after an epoch has begun.
local GATE = 4000

