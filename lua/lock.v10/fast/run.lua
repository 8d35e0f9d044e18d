--[[
  Runs the fast path, and ends the call if it has answered every request.

  Redis allocates each function of a script on every call, and defining the general rules costs more
  than a whole uncontended request. The fast path adds no rule: without this directory, the script
  has the same replies, messages and state.
]]

local function run_fast(batch, start, first, last)
  local operation = ARGV[start]
  if operation == 'free' or operation == 'release' or operation == 'finish' then
    fast_releases(batch, start, first, last)
  elseif operation == 'acquire' or operation == 'try' or operation == 'wait' then
    fast_acquires(batch, start, first, last)
  else
    for index = first, last do
      batch.deferred[KEYS[2 * index - 1]] = batch.deferred[KEYS[2 * index - 1]] or true
    end
  end
end

this_call.lone_read = lone_read
-- After an error, the general rules repeat the failed request and report it.
if pcall(for_each_group, run_fast, this_call) and not next(this_call.deferred) then
  return is_batch and this_call.replies or this_call.replies[1]
end

