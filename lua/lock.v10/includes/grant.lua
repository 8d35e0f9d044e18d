--[[
  Decides whether a request is compatible with the current holds, and which token it receives.
]]

-- Returns the number of permits: the request's limit, unless the semaphore has been resized.
local function size_for(state, request)
  local resized = state.resized
  return resized and resized.limit == request.limit and resized.size or request.limit
end

local function can_grant(state, request)
  -- The read/write rule: a reader needs one permit and a writer needs all of them, so readers fit
  -- beside each other and a writer fits only alone.
  local permits_fit = state.used_permits + request.permits <= tonumber(size_for(state, request))
  local limits_agree = state.used_permits == 0 or state.limit == request.limit
  -- The reentrancy rule: an owner with an exclusive hold may add any hold, whatever other holds
  -- exist. So may the owner of all current holds, which covers an upgrade by the only reader.
  local owner = owner_of(request)
  local may_reenter = state.exclusive_by_owner[owner] ~= nil or state.permits_by_owner[owner] == state.used_permits
  return (permits_fit and limits_agree) or may_reenter
end

-- Returns the limit of the current holders, if they and the request disagree on a semaphore's size.
local function conflicting_limit(state, request)
  local both_are_semaphores = state.limit ~= ALL_PERMITS and request.limit ~= ALL_PERMITS
  return state.used_permits > 0 and both_are_semaphores and state.limit ~= request.limit and state.limit
end

-- Creates the request's hold, and returns its fencing token.
--
-- The first holder of a free lock starts a token range, and so does an upgrade. An exclusive holder
-- gets the first token of the range, also on re-entry. Shared holders all get the last one, which is
-- not below any token that a preceding exclusive holder has assigned locally.
--
-- A request that joins the shared holds of an earlier epoch starts a range too. A snapshot may have
-- brought them back, and lost the writers that followed.
local function grant(lock, request, lease, token_floor)
  local state = lock.state
  local wants_exclusive = request.permits == request.limit
  local is_upgrade = wants_exclusive and state.used_permits < tonumber(request.limit)
  if state.used_permits == 0 or is_upgrade or (state.exclusive_count == 0 and state.token < epoch:sub(4, 19)) then
    local min_start = min_token(lock.now_us, token_floor) - (wants_exclusive and 0 or TOKENS_PER_GRANT - 1)
    state.token = format_int(math.max(state.token + TOKENS_PER_GRANT, min_start))
  end
  local is_exclusive = wants_exclusive or state.exclusive_count > 0
  add_hold(lock, request, lease)
  return is_exclusive and state.token or format_int(state.token + TOKENS_PER_GRANT - 1)
end

