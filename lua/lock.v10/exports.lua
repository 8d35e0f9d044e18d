--[[
  The end of define_rules. It returns what dispatch.lua needs of the general rules: the operations by
  name, and the step that ends a call.
]]

local OPERATIONS = {
  acquire = acquire,
  wait = acquire,
  rejoin = acquire,
  rejoin_wait = acquire,
  try = acquire,
  enter = acquire,
  assign = assign,
  keep = keep,
  since = prepare_detach,
  detach = detach,
  release = release,
  free = release,
  finish = finish,
  ['end'] = revoke,
  transfer = transfer,
  prepare = prepare_resize,
  resize = resize,
  size = read_size,
}

return OPERATIONS, summarize_readers

